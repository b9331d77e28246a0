package stream

import "github.com/cleatkv/cleat/internal/api"

// Kind tells commands apart. The values stand in the Raft log: they are never reused, and the
// encoding of a kind never changes. A change of meaning takes a new kind.
type Kind uint8

// Commands of a stream's log. See codec.go for their encoding.
const (
	KindPublish       Kind = 1  // store a message, after all checks
	KindDelete        Kind = 2  // remove or erase one message by sequence
	KindPurge         Kind = 3  // remove many: filter, up to a sequence, keeping some
	KindConfigure     Kind = 4  // replace the configuration (create and update)
	KindExpire        Kind = 5  // the leader's clock says: remove what has expired as of the stamp
	KindConsumer      Kind = 6  // create or update a durable consumer
	KindConsumerGone  Kind = 7  // delete a durable consumer
	KindConsumerState Kind = 8  // deliveries and acknowledgements of a durable consumer
	KindCopied        Kind = 9  // store a message of a source, if it is the one to come next
	KindMirrored      Kind = 10 // store a message of the mirror's origin, or pass over missing ones
	KindPurgeSome     Kind = 11 // remove many, but not too many at a time
	KindCompare       Kind = 12 // change nothing, and hold on to the state, for it to be compared with that of the other replicas
	KindRestored      Kind = 13 // store a message of a backup, or pass over missing ones
	KindScheduled     Kind = 15 // say what is next for a schedule, and publish its message if it is due; as KindBatch
	KindFast          Kind = 16 // store several messages, each for itself; as KindBatch
	KindTrial         Kind = 20 // judge a message and change nothing; as KindBatch
	KindMirroredBatch Kind = 27 // store several messages of the mirror's origin, all or none; needs meta.FormatConsumers
	KindPurgeAhead    Kind = 28 // as KindPurgeSome, with Purge.Ahead; needs meta.FormatConsumers
	KindBatch         Kind = 14 // store several messages, all or none; only where all servers know it, see api.StreamConfig.AllowAtomicPublish

	KindLogTime      Kind = 30 // record the offset between log time and the wall clock
	KindExpireNewest Kind = 31 // remove the newest messages of a key that have expired as of the stamp
)

// Delete removes one message; with Erase its bytes are overwritten too. If Seq is outside the stream, the refusal has Result.Seq
// set to the first sequence or to the next one, whichever is nearer.
type Delete struct {
	Seq   uint64
	Erase bool
}

// Purge removes the messages that match Filter (empty: all) and are below Seq (0: no bound), but
// the newest Keep of them.
//
// With Most, which does not go with Keep, at most that many are removed, subject by subject from the one behind
// After on, and Result.Rest is the command to go on with: what is put meanwhile is not removed. A purge of very many
// messages at once would hold up everybody who has to do with the stream.
type Purge struct {
	Filter string
	Seq    uint64
	Keep   uint64
	Most   uint64
	After  string
	Ahead  bool // with Most: if Seq is beyond the end of the stream, the next message gets it
}

// Configure makes Config the stream's configuration, unless the stream has one of this revision or
// a later one already. Created is when the stream was created (Unix nanoseconds).
type Configure struct {
	Config   api.StreamConfig `json:"config"`
	Revision uint64           `json:"revision"`
	Created  int64            `json:"created"`

	Incarnation uint64 `json:"incarnation,omitempty"` // see Identity

	// Sweeps is set for an interest stream from meta.FormatConsumers on. A change to interest retention then drops the messages
	// that no consumer wants, and such a message still applies its rollup and advances the stream's last time.
	Sweeps bool `json:"sweeps,omitempty"`

	// Retains is set for a bucket with a retention window from meta.FormatRetain on. Without it, that metadata is plain data.
	Retains bool `json:"retains,omitempty"`

	// Links is set with Retains from meta.FormatRetainLinks on. The archive is then changelog.Window.Linked for good.
	Links bool `json:"links,omitempty"`

	// Writers is set from meta.FormatAudit on if messages may have a writer. Without it, api.HeaderWriter is plain data.
	Writers bool `json:"writers,omitempty"`

	// Leases is set from meta.FormatLeases on. Without it, the metadata and headers of kept TTLs and leases are plain data.
	Leases bool `json:"leases,omitempty"`

	// Stepwise is set from meta.FormatSteps on. Lower limits and large purges then take several log entries, and a
	// bucket keeps a changelog.Vanished.
	Stepwise bool `json:"stepwise,omitempty"`

	// AgedOut is the time up to which messages had expired when the max age was raised or removed. They stay expired. The
	// state machine sets it in the stored configuration; a command never has it.
	AgedOut int64 `json:"aged_out,omitempty"`

	// Jump is added to the revision when a mirror is promoted to an ordinary bucket. It needs meta.FormatRestore.
	Jump uint64 `json:"jump,omitempty"`

	// Branch is a history that begins with this configuration. It needs meta.FormatHistories, and replaces Jump.
	Branch *Branch `json:"branch,omitempty"`
}

// Result is what applying one command gave.
type Result struct {
	Err       *api.Error // refused: nothing was changed, and never will be by this command
	Seq       uint64     // of the stored message, or of the original if Duplicate
	Duplicate bool
	Purged    uint64         // messages removed by a purge
	Rest      *Purge         // what is left of a purge of some, if anything is
	Created   int64          // of the consumer that a command was about (Unix nanoseconds)
	Value     string         // of the counter that the message has changed
	Refused   []Refused      // members of a fast batch
	Republish []*Republished // to be published, if the stream's configuration asks for it
	Far       bool           // another server has told of it
}

// Republished is a message to publish in the stream's account, as an effect of storing another.
// Only the server that hears the result publishes it.
type Republished struct {
	Subject string
	Header  []byte
	Data    []byte
}
