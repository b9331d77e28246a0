package cluster

import (
	"errors"
	"time"

	"github.com/cleatkv/cleat/internal/wal"
)

// Stats are what monitoring shows of logs and groups.
type Stats struct {
	Log    wal.Stats
	Groups []GroupStats // in order of their names

	DiskSize, DiskFree int64         // of the data directory's file system, in bytes; DiskSize is 0 if unknown
	ClockSkew          time.Duration // see Cluster.ClockSkew
}

// GroupStats are those of one group with a replica here.
type GroupStats struct {
	Name      string // "meta", or account and stream like "$G/KV_b"
	Leading   bool   // its leader is here
	Quiesced  bool   // nobody uses it, and the replica here waits for somebody to
	Term      uint64
	Committed uint64
	Applied   uint64
	Stopped   bool // the replica stopped: its state or log cannot be trusted
}

// Both say it in the words that operators know.
var (
	errNoMetaLeader = errors.New("JetStream has not established contact with a meta leader")
	errNoMetaState  = errors.New("JetStream is still recovering meta layer")
)
