package monitor

import (
	"net/url"
	"time"

	"github.com/cleatkv/cleat/internal/config"
)

// Leafz is the response of /leafz, which lists the leaf connections.
type Leafz struct {
	ID    string     `json:"server_id"`
	Now   time.Time  `json:"now"`
	Num   int        `json:"leafnodes"`
	Leafs []LeafInfo `json:"leafs"`
}

// LeafInfo describes one leaf connection.
type LeafInfo struct {
	ID          uint64   `json:"id"`
	Name        string   `json:"name"`
	IsSpoke     bool     `json:"is_spoke"` // The other end is the hub.
	IsIsolated  bool     `json:"is_isolated,omitempty"`
	Account     string   `json:"account"`
	IP          string   `json:"ip"`
	Port        int      `json:"port"`
	RTT         string   `json:"rtt,omitempty"`
	InMsgs      int64    `json:"in_msgs"`
	OutMsgs     int64    `json:"out_msgs"`
	InBytes     int64    `json:"in_bytes"`
	OutBytes    int64    `json:"out_bytes"`
	NumSubs     uint32   `json:"subscriptions"`
	Subs        []string `json:"subscriptions_list,omitempty"`
	Compression string   `json:"compression,omitempty"`
}

// Leaf is a leaf connection with the remote's subscriptions.
type Leaf struct {
	LeafInfo
	RTT  time.Duration
	Subs func() []string // called only if the request asks for subscriptions
}

// LeafzQuery holds the options of /leafz.
type LeafzQuery struct {
	Subscriptions bool   `json:"subscriptions"`
	Account       string `json:"account"`
}

func parseLeafzQuery(values url.Values) (LeafzQuery, error) {
	q := queryReader{values: values}
	return LeafzQuery{Subscriptions: q.flag("subs"), Account: values.Get("acc")}, q.err
}

// show returns the connections that the query selects.
func (q *LeafzQuery) show(all []Leaf) []LeafInfo {
	out := []LeafInfo{}
	for _, l := range all {
		if q.Account != "" && l.Account != q.Account {
			continue
		}
		info := l.LeafInfo
		if l.RTT > 0 {
			info.RTT = l.RTT.String()
		}
		if q.Subscriptions {
			info.Subs = l.Subs()
		}
		out = append(out, info)
	}
	return out
}

// LeafVarz is the configured leafnodes block, as /varz shows it.
type LeafVarz struct {
	Host        string           `json:"host,omitempty"`
	Port        int              `json:"port,omitempty"`
	AuthTimeout float64          `json:"auth_timeout,omitempty"`
	TLSTimeout  float64          `json:"tls_timeout,omitempty"`
	TLSRequired bool             `json:"tls_required,omitempty"`
	TLSVerify   bool             `json:"tls_verify,omitempty"`
	Remotes     []LeafRemoteVarz `json:"remotes,omitempty"`

	TLSCertNotAfter time.Time `json:"tls_cert_not_after,omitzero"`
}

// LeafRemoteVarz is a configured remote.
type LeafRemoteVarz struct {
	Account    string    `json:"local_account,omitempty"`
	TLSTimeout float64   `json:"tls_timeout,omitempty"`
	URLs       []string  `json:"urls,omitempty"`
	Deny       *LeafDeny `json:"deny,omitempty"`
}

// LeafDeny lists the subjects that may not cross a leaf connection.
type LeafDeny struct {
	Exports []string `json:"exports,omitempty"`
	Imports []string `json:"imports,omitempty"`
}

func leafVarz(c *config.LeafNodes) LeafVarz {
	v := LeafVarz{Port: c.Port}
	if c.Port != 0 {
		v.Host, v.AuthTimeout = c.Host, c.AuthTimeout.Seconds()
	}
	if c.TLS != nil {
		v.TLSRequired, v.TLSVerify, v.TLSTimeout = true, c.TLS.Verify, c.TLS.Timeout.Seconds()
	}
	for _, r := range c.Remotes {
		out := LeafRemoteVarz{Account: r.Account}
		for _, u := range r.URLs {
			out.URLs = append(out.URLs, u.Host)
		}
		if r.TLS != nil {
			out.TLSTimeout = r.TLS.Timeout.Seconds()
		}
		if len(r.DenyExports)+len(r.DenyImports) > 0 {
			out.Deny = &LeafDeny{r.DenyExports, r.DenyImports}
		}
		v.Remotes = append(v.Remotes, out)
	}
	return v
}
