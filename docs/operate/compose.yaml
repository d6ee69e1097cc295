# A network of four peers. Run these commands in this directory:
#   docker compose up -d
#   docker compose exec ann p2p peers
#   docker compose exec ann p2p status      # prints the web UI's token; open http://127.0.0.1:8080/#TOKEN
name: p2p

x-peer: &peer
  build:
    context: ../..
    dockerfile: docs/operate/Containerfile
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped

services:
  ann:
    <<: *peer
    command: ["--genesis", "--advertise=ann", "--about=nick=ann", "--web=0.0.0.0:8080"]
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["ann:/data", "ann-files:/files"]
  bob:
    <<: *peer
    command: ["--join=ann:5050", "--advertise=bob", "--about=nick=bob"]
    volumes: ["bob:/data", "bob-files:/files"]
  carol:
    <<: *peer
    command: ["--join=ann:5050", "--advertise=carol", "--about=nick=carol"]
    volumes: ["carol:/data", "carol-files:/files"]
  dave:
    <<: *peer
    command: ["--join=ann:5050", "--advertise=dave", "--about=nick=dave"]
    volumes: ["dave:/data", "dave-files:/files"]

volumes:
  ann:
  ann-files:
  bob:
  bob-files:
  carol:
  carol-files:
  dave:
  dave-files:
