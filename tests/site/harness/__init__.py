"""Machines with systemd on a network of their own, for tests that install Caprock as users do."""
