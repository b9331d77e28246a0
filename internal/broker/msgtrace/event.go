package msgtrace

import "time"

// Connection kinds. The values match nats-server's, because tools decode them.
const (
	Client = 0
	Router = 1 // to another server of the cluster
	Leaf   = 4
)

// Event is one server's report of a message's path. The server's identity is added when the event is published.
type Event struct {
	Request Request `json:"request"`
	Hops    int     `json:"hops,omitempty"` // the number of servers it was forwarded to, each of which sends its own event
	Steps   []any   `json:"events"`         // the first is the arrival
}

// Request describes the message as it arrived.
type Request struct {
	Header map[string][]string `json:"header,omitempty"`
	Size   int                 `json:"msgsize,omitempty"`
}

// step holds the fields that all steps share.
type step struct {
	Type string    `json:"type"`
	Time time.Time `json:"ts"`
}

func now(kind string) step { return step{kind, time.Now()} }

// Peer is a connection that a message comes from or goes to.
type Peer struct {
	Kind int    `json:"kind"`
	ID   uint64 `json:"cid"`
	Name string `json:"name,omitempty"`
}

type arrival struct {
	step
	Peer
	Account string `json:"acc"`
	Subject string `json:"subj"`
	Error   string `json:"error,omitempty"`
}

type mapping struct {
	step
	To string `json:"to"`
}

type streamExport struct {
	step
	Account string `json:"acc"`
	To      string `json:"to"`
}

type serviceImport struct {
	step
	Account string `json:"acc"`
	From    string `json:"from"`
	To      string `json:"to"`
}

type storing struct {
	step
	Stream     string `json:"stream"`
	Subject    string `json:"subject,omitempty"`
	NoInterest bool   `json:"nointerest,omitempty"`
	Error      string `json:"error,omitempty"`

	late *time.Timer // nil once the outcome is known
}

type departure struct {
	step
	Peer
	Hop     string `json:"hop,omitempty"`
	Account string `json:"acc,omitempty"` // set if it differs from the account in which the message arrived
	Subject string `json:"sub,omitempty"`
	Queue   string `json:"queue,omitempty"`
	Error   string `json:"error,omitempty"`
}
