package cluster

import (
	"errors"
	"time"

	"github.com/cleatkv/cleat/internal/wal"
)

// Stats holds the log and group statistics for monitoring.
type Stats struct {
	Log    wal.Stats
	Groups []GroupStats // sorted by name

	DiskSize, DiskFree int64         // of the data directory's file system, in bytes; DiskSize is 0 if unknown
	ClockSkew          time.Duration // see Cluster.ClockSkew

	ReadLeases ReadLeaseStats
}

// GroupStats holds the statistics of one group with a local replica.
type GroupStats struct {
	Name      string // "meta", or account and stream like "$G/KV_b"
	Leading   bool   // the local replica is the leader
	Quiesced  bool   // the group is idle and sends no heartbeats
	Term      uint64
	Committed uint64
	Applied   uint64
	Stopped   bool // the replica stopped: its state or log cannot be trusted
}

// These texts match nats-server's.
var (
	errNoMetaLeader = errors.New("JetStream has not established contact with a meta leader")
	errNoMetaState  = errors.New("JetStream is still recovering meta layer")
)
