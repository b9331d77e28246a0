package stream

import "github.com/cleatkv/cleat/internal/api"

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

	// Sweeps is set for an interest stream from format 7 on. A change to interest retention then drops the messages
	// that no consumer wants, and such a message still applies its rollup and advances the stream's last time.
	Sweeps bool `json:"sweeps,omitempty"`

	// Retains is set for a bucket with a retention window from format 8 on. Without it, that metadata is plain data.
	Retains bool `json:"retains,omitempty"`

	// Links is set with Retains from format 9 on. The archive is then changelog.Window.Linked for good.
	Links bool `json:"links,omitempty"`

	// Writers is set from format 8 on if messages may have a writer. Without it, api.HeaderWriter is plain data.
	Writers bool `json:"writers,omitempty"`

	// Leases is set from format 8 on. Without it, the metadata and headers of kept TTLs and leases are plain data.
	Leases bool `json:"leases,omitempty"`

	// Stepwise is set from format 12 on. Lower limits and large purges then take several log entries, and a
	// bucket keeps a changelog.Vanished.
	Stepwise bool `json:"stepwise,omitempty"`

	// WindowStep is set from format 15 on, with Stepwise. One log entry then erases or trims only about that
	// many records of the retention window, beyond those that it adds.
	WindowStep uint64 `json:"window_step,omitempty"`

	// StepBytes is set from format 17 on, with Stepwise. A step of a large removal then ends once it has copied
	// that many bytes into the retention window, or has read readsPerCopy times as many.
	StepBytes uint64 `json:"step_bytes,omitempty"`

	// Events is set from format 13 on. A bucket then records the edit, with Editor as its encoded api.Writer.
	Events bool   `json:"events,omitempty"`
	Editor string `json:"editor,omitempty"`

	// AgedOut is the time up to which messages had expired when the max age was raised or removed. They stay expired. The
	// state machine sets it in the stored configuration; a command never has it.
	AgedOut int64 `json:"aged_out,omitempty"`

	// Exact is set for a bucket from format 16 on, and then stays set. Its keys end with their newest revision, and
	// as a copy it follows its origin's size verdicts.
	Exact bool `json:"exact,omitempty"`

	// ShortTTLs is set for a bucket from format 18 on, and then stays set. It honors a TTL below its marker TTL.
	ShortTTLs bool `json:"short_ttls,omitempty"`

	// Lifetimes is set only by the state machine, like AgedOut.
	Lifetimes Lifetimes `json:"lifetimes,omitzero"`

	// Jump is added to the revision when a mirror is promoted to an ordinary bucket. Only old logs have it.
	Jump uint64 `json:"jump,omitempty"`

	// Branch is a history that begins with this configuration. It replaces Jump.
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
	Value     string         // of the counter that the message has changed; see also Result.Lock and Touched
	Refused   []Refused      // members of a fast batch
	Republish []*Republished // to be published, if the stream's configuration asks for it
	Far       bool           // another server has told of it

	// Fitted is 0 unless a step has ended because of Configure.StepBytes. It is then the number of its removals, and at
	// least 1. It does not reach other servers.
	Fitted uint64

	lock *api.LockResponse // see Lock; it reaches other servers as JSON in Value
}

// Republished is a message to publish in the stream's account, as an effect of storing another.
// Only the server that hears the result publishes it.
type Republished struct {
	Subject string
	Header  []byte
	Data    []byte
}
