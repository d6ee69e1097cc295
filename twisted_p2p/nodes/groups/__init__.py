"""Groups: networks inside the main network, whose traffic only their members carry."""
