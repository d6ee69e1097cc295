"""A UPnP router that misbehaves. Run it in a lab, as `faulty_router.py ADDRESS slow|silent|nonsense|endless`."""

import contextlib
import socket
import sys
import threading
import time

DESCRIPTION = (
    b"<root><service><serviceType>urn:schemas-upnp-org:service:WANIPConnection:1</serviceType>"
    b"<controlURL>/control</controlURL></service></root>"
)


def serve_http(server: socket.socket, fault: str) -> None:
    while True:
        with contextlib.suppress(OSError), server.accept()[0] as client:
            is_description = client.recv(65_536).startswith(b"GET")
            client.sendall(b"HTTP/1.1 200 OK\r\n\r\n" + (DESCRIPTION if is_description else bytes(range(256))))
            while fault == "slow":
                client.sendall(b" ")
                time.sleep(0.5)
            while fault == "endless":
                client.sendall(bytes(65_536))


def main(address: str, fault: str) -> None:
    threading.Thread(target=serve_http, args=(socket.create_server((address, 5000)), fault), daemon=True).start()
    with socket.socket(type=socket.SOCK_DGRAM) as ssdp:
        ssdp.bind((address, 1900))
        print("ready", flush=True)
        while True:
            search, client = ssdp.recvfrom(2_048)
            if fault != "silent":
                ssdp.sendto(f"HTTP/1.1 200 OK\r\nLOCATION: http://{address}:5000/\r\n".encode() + search, client)


if __name__ == "__main__":
    main(*sys.argv[1:])
