"""Port mapping on a NAT router, with PCP, NAT-PMP or UPnP."""
