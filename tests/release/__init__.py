"""Checks of what is shipped: packages, images, deployment files, and upgrades from earlier releases."""
