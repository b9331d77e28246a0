package msgtrace

import "time"

// Kinds of connections, by the numbers that tools know.
const (
	Client = 0
	Router = 1 // to another server of the cluster
	Leaf   = 4
)

// Event is what a server tells of the way of a message. The server adds who it is.
type Event struct {
	Request Request `json:"request"`
	Hops    int     `json:"hops,omitempty"` // to how many other servers it was sent, each of which makes an event, too
	Steps   []any   `json:"events"`         // the first is the arrival
}

// Request is the message as it came.
type Request struct {
	Header map[string][]string `json:"header,omitempty"`
	Size   int                 `json:"msgsize,omitempty"`
}

// step begins each of the steps.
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

	late *time.Timer // nil once it is known what came of it
}

type departure struct {
	step
	Peer
	Hop     string `json:"hop,omitempty"`
	Account string `json:"acc,omitempty"` // if it is not the one where the message came in
	Subject string `json:"sub,omitempty"`
	Queue   string `json:"queue,omitempty"`
	Error   string `json:"error,omitempty"`
}
