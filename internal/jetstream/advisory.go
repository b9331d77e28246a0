package jetstream

import (
	"encoding/json"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/jetstream/advisory"
)

// Advisories about streams, servers and calls of the API. See package advisory.

const auditSubject = advisory.Prefix + "API"

// streamAdvisory is the body of an advisory about a stream; members that do not apply are left out.
type streamAdvisory struct {
	advisory.Event
	Stream string           `json:"stream"`
	Action string           `json:"action,omitempty"`
	State  *api.StreamState `json:"state,omitempty"`
	Start  *time.Time       `json:"start,omitempty"`
	End    *time.Time       `json:"end,omitempty"`
	Bytes  *int64           `json:"bytes,omitempty"`
	Client *api.ClientInfo  `json:"client,omitempty"`
	Domain string           `json:"domain,omitempty"`
	Error  string           `json:"error,omitempty"`
}

// What is done to streams: the token of the subject, the action.
var (
	streamCreated = [2]string{"CREATED", "create"}
	streamUpdated = [2]string{"UPDATED", "modify"}
	streamDeleted = [2]string{"DELETED", "delete"}
)

// adviseAction announces what the call has done to a stream.
func (c *call) adviseAction(name string, what [2]string) {
	c.adviseStream(name, what[0], "stream_action", &streamAdvisory{Action: what[1]})
}

// adviseBackup announces a backup that is made or taken in.
func (c *call) adviseBackup(name, token, kind string, a *streamAdvisory) {
	a.Client = c.who()
	c.adviseStream(name, token, kind, a)
}

func (c *call) adviseStream(name, token, kind string, a *streamAdvisory) {
	subject := advisory.Prefix + "STREAM." + token + "." + name
	if c.account.broker.Interest(subject, "") {
		a.Event, a.Stream, a.Domain = advisory.New(kind), name, c.svc.opts.Domain
		c.svc.advisories.Publish(nil, c.account.broker, subject, a)
	}
}

// audit publishes the caller, request and reply of an API call. It omits stored values, because subscribers need no
// permission on keys. The final reply of a restore has no route and is not a call.
func (c *call) audit(answer []byte) {
	if c.route.subject == "" || !c.account.broker.Interest(auditSubject, "") {
		return
	}
	request := c.body
	secretRequest, secretReply := c.request.Secret()
	if secretRequest {
		request = nil
	}
	if secretReply && !c.refused {
		answer, _ = json.Marshal(c.header()) // Our own type, always encodable.
	}
	c.svc.advisories.Publish(nil, c.account.broker, auditSubject, &struct {
		advisory.Event
		Server   string          `json:"server"`
		Client   *api.ClientInfo `json:"client"`
		Subject  string          `json:"subject"`
		Request  string          `json:"request,omitempty"`
		Response string          `json:"response"`
		Domain   string          `json:"domain,omitempty"`
	}{advisory.New("api_audit"), c.svc.cluster.ServerName(), c.who(), c.subject(), string(request), string(answer), c.svc.opts.Domain})
}

// who describes the client that has called. Of one of another server no more is known here than whose it is.
func (c *call) who() *api.ClientInfo {
	info := &api.ClientInfo{Account: c.account.broker.Name(), Kind: "Client", Type: "nats"}
	switch {
	case c.by.Client != nil:
		if c.svc.opts.Client != nil {
			if known := c.svc.opts.Client(c.by.ID()); known != nil {
				info = known
				break
			}
		}
		t := c.by.Traits() // It is gone.
		info.ID, info.User, info.Name, info.Lang, info.Version = c.by.ID(), c.by.User(), t.Name, t.Lang, t.Version
	case c.via != nil:
		info.Server = c.svc.cluster.PeerName(c.via.Server)
		return info
	}
	info.Server, info.Cluster = c.svc.cluster.ServerName(), c.svc.cluster.Name()
	if own := c.account.broker.Name(); info.Account != own {
		info.Service = own
	}
	return info
}
