package main

import (
	"github.com/spf13/pflag"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
)

// leaseReadsFlag is the flag of `kv add` and `kv edit` that switches read leases on or off.
type leaseReadsFlag struct {
	set *pflag.FlagSet
	on  bool
}

func (l *leaseReadsFlag) addFlag(fs *pflag.FlagSet) {
	l.set = fs
	cli.Negatable(fs, &l.on, "lease-reads", false, "let replicas answer linearizable reads locally, under read leases")
}

// apply sets --lease-reads in the bucket's metadata. To switch lease reads off it stores an empty value, because if the
// entry were missing, the server would keep the current setting or apply its default.
func (l *leaseReadsFlag) apply(metadata map[string]string) {
	switch {
	case !cli.Changed(l.set, "lease-reads"):
	case l.on:
		metadata[api.MetadataReads] = api.ReadsLease
	case metadata[api.MetadataReads] != api.ReadsStale:
		metadata[api.MetadataReads] = ""
	}
}
