package adopt

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"
)

// Client is a connection to one side of a migration.
type Client struct {
	Server        string `json:"-"`
	ID            uint64 `json:"cid"`
	Kind          string `json:"kind"` // Client or Leafnode
	Name          string `json:"name"`
	IP            string `json:"ip"`
	Port          int    `json:"port"`
	Subscriptions int    `json:"subscriptions"`
}

// How long to wait for the first server's list of connections, and for each further one.
const (
	clientsWait  = 2 * time.Second
	clientsQuiet = 300 * time.Millisecond
)

// Clients lists the account's connections on all servers of this side, except this program's own. total also counts the
// connections that did not fit into a server's reply.
//
// The list lets the user find readers that were left behind: a fence stops writers, but a reader on the fenced side
// keeps getting old values without an error.
func (s *Side) Clients(ctx context.Context) (clients []Client, total int, err error) {
	self, err := s.Conn.GetClientID()
	if err != nil {
		return nil, 0, err
	}
	const subject = "$SYS.REQ.SERVER.PING.CONNZ"
	inbox := s.Conn.NewInbox()
	ctx, cancel := s.Conn.Await(ctx, inbox, subject)
	defer cancel()
	sub, err := s.Conn.SubscribeSync(inbox)
	if err != nil {
		return nil, 0, err
	}
	defer func() { _ = sub.Unsubscribe() }()
	// For an ordinary user, the servers answer this request with the connections of the user's account.
	if err := s.Conn.PublishRequest(subject, inbox, nil); err != nil {
		return nil, 0, err
	}
	for timeout := clientsWait; ; timeout = clientsQuiet {
		wait, stop := context.WithTimeout(ctx, timeout)
		m, err := sub.NextMsgWithContext(wait)
		stop()
		if timeout == clientsQuiet && errors.Is(err, context.DeadlineExceeded) {
			break
		} else if err != nil {
			return nil, 0, err
		}
		var reply struct {
			Server struct{ Name, ID string }
			Error  *apiError
			Data   struct {
				Total       int
				Connections []Client
			}
		}
		if err := json.Unmarshal(m.Data, &reply); err != nil {
			return nil, 0, err
		} else if reply.Error != nil {
			return nil, 0, reply.Error
		}
		total += max(reply.Data.Total, len(reply.Data.Connections))
		for _, c := range reply.Data.Connections {
			if c.ID == self && reply.Server.ID == s.Conn.ConnectedServerId() {
				total--
				continue
			}
			if reply.Server.Name != reply.Server.ID {
				c.Server = reply.Server.Name
			}
			clients = append(clients, c)
		}
	}
	slices.SortFunc(clients, func(a, b Client) int { return cmp.Or(cmp.Compare(a.Server, b.Server), cmp.Compare(a.ID, b.ID)) })
	return clients, total, nil
}
