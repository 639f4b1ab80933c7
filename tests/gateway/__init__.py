"""The gateway: its pure dispatch logic with a scripted clock, and the whole server with real clients."""
