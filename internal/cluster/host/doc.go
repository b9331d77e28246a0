// Package host owns what all components of one server share: its identity, the layout of its data directory, its log
// and shards, the cluster's clock, and its lifetime. It knows no other server and no stream.
package host
