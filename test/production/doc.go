// Package production tests all features together, on a cluster that is set up as docs/production.md says.
//
// Unmodified clients run throughout, while the cluster is upgraded, partitioned, repaired and finally lost and restored.
// After each event, a ledger that the clients keep is compared with the cluster. The package uses only what an operator
// has: processes, configuration files, the command line, HTTP and the official Go client.
//
// Two buckets start out aged, one on each engine; see package aged.
//
// "make test" runs a short form. "make chaos SUITE=production" adds the upgrade from the last release, and as root on Linux the
// full disk.
package production
