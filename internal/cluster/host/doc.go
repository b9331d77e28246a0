// Package host owns the state that all components of one server share: its identity, the layout of its data directory,
// its log and shards, the cluster's clock, and its lifetime. It does not depend on peers or streams.
package host
