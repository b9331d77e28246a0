// Package budget divides a server's memory limit between its buffers and caches. Package node calls Divide once, and
// passes each share to its owner. docs/dev/limits.md says what happens beyond each share.
package budget

import "math"

// StreamPercentMax is the most of the limit that memory streams may store. They have no fixed share, and get only what the
// live heap leaves free (ADR 60).
const StreamPercentMax = 75

// Shares are the bounds in bytes, for the whole server. Each can be exceeded by one value or transaction that is larger.
type Shares struct {
	Limit int64 // 0 if the server has none

	Uploads  int64 // large payloads and HTTP bodies, until they are processed
	Batches  int64 // open transactions and fast batches
	Writes   int64 // commands that are not applied yet
	Reads    int64 // requests that wait for a read index
	Requests int64 // requests that wait for a worker, a leader, or room for their reply
	Pulls    int64 // waiting pull requests
	Output   int64 // replies, deliveries and messages that wait for clients
	Restores int64 // chunks and large messages of backups that are being restored
	Logins   int64 // input of the unauthenticated connections of a port, unread monitoring pages, or kept HTTP logins

	ChangeWindow int64 // recent changes, for watchers
	Recent       int64 // the newest large messages of streams, for their other consumers
	LogCache     int64 // recent entries of the Raft logs
	Pebble       int64 // the block cache of rocksdb buckets, from which Pebble also takes its memtables

	// These are not part of Sum, because they are forms of stored data.
	RestoredConsumers int64 // the consumers of backups that are being restored
	PackedListings    int64 // the keys that listings keep in place of the overwritten values of memory streams
}

// Divide returns the shares of a limit in bytes. Without a limit, which is 0 or math.MaxInt64, each has its maximum.
func Divide(limit int64) Shares {
	if limit == math.MaxInt64 {
		limit = 0
	}
	share := func(percent, maxMiB int64) int64 {
		if limit == 0 {
			return maxMiB << 20
		}
		return min(max(limit/100*percent, 1<<20), maxMiB<<20)
	}
	return Shares{
		Limit: limit,

		Uploads:  share(8, 512),
		Batches:  share(5, 512),
		Writes:   share(18, 4096),
		Reads:    share(6, 48),
		Requests: share(4, 256),
		Pulls:    share(1, 128),
		Output:   share(18, 2048),
		Restores: share(4, 384),
		Logins:   share(3, 128),

		ChangeWindow: share(8, 64),
		Recent:       share(1, 32),
		LogCache:     share(6, 64),
		Pebble:       share(15, 160),

		RestoredConsumers: share(50, 512),
		PackedListings:    share(10, 1024),
	}
}

// OrUnlimited returns s, or the shares of a server without a limit if s is the zero value.
func (s Shares) OrUnlimited() Shares {
	if s == (Shares{}) {
		return Divide(0)
	}
	return s
}

// Sum returns the total of the shares.
func (s Shares) Sum() int64 {
	return s.Uploads + s.Batches + s.Writes + s.Reads + s.Requests + s.Pulls + s.Output + s.Restores + s.Logins +
		s.ChangeWindow + s.Recent + s.LogCache + s.Pebble
}

// Backlogs returns the part of Output that slow clients can fill. The rest is for clients that keep up, and for
// messages that cannot wait.
func (s Shares) Backlogs() int64 { return min(s.Output/2, 256<<20) }

// MemTable returns the size of one of Pebble's memtables. Up to four fit into its share.
func (s Shares) MemTable() int64 { return max(min(s.Pebble/4, 32<<20), 1<<20) }
