// Package replicas tests the replica counts of buckets and object stores with real clients and processes: the inventory
// of all ways to create or change one, and what the tool does if three replicas do not fit.
package replicas
