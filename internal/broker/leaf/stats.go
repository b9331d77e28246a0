package leaf

import (
	"net"
	"time"
)

// Info describes a connection for monitoring.
type Info struct {
	ID                uint64
	Name              string // of the remote server
	Account           string
	Hub               bool // the remote is the hub
	Isolated          bool // the remote does not receive the interest of other leaves
	Remote            net.Addr
	RTT               time.Duration
	InMsgs, InBytes   int64
	OutMsgs, OutBytes int64
	NumSubscriptions  int // of the remote
	Subscriptions     func() []string
}

// Connections describes the established connections.
func (s *Service) Connections() (all []Info) {
	for _, c := range s.established() {
		i := Info{
			ID: c.id, Name: c.remoteName, Account: c.client.Account().Name(), Hub: c.beyond.Hub, Isolated: c.isolated,
			Remote: c.raw.RemoteAddr(), RTT: c.pinger.roundTrip(), InMsgs: c.inMsgs.Load(), InBytes: c.inBytes.Load(),
			NumSubscriptions: c.remoteSubs.len(), Subscriptions: c.remoteSubs.subjects,
		}
		i.OutMsgs, i.OutBytes, _ = c.client.Output()
		all = append(all, i)
	}
	return all
}
