// Package hosts runs docs/production.md on Debian hosts with the built package, systemd, sshd and sudo, while a client
// writes under a ledger. The hosts are systemd-nspawn containers that reach only each other. It needs root, debootstrap,
// systemd-container, iproute2, podman and Prometheus.
//
//	make chaos SUITE=hosts
package hosts
