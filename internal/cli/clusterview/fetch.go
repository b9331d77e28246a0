package clusterview

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/internal/server"
)

// quiet is how long to wait for another reply when the number of servers is unknown.
const quiet = 300 * time.Millisecond

// slowReply is how long a second attempt waits for a server that is connected but did not reply to the first.
const slowReply = 2500 * time.Millisecond

// reply is one server's reply to a monitoring request.
type reply[T any] struct {
	Server server.ServerInfo `json:"server"`
	Data   T                 `json:"data"`
	Error  *struct {
		Description string `json:"description"`
	} `json:"error"`
}

// Ask sends a request to all servers and returns the replies that arrive in time. expect is the number of servers, or
// 0 if it is unknown.
type Ask = func(subject, body string, expect int) ([][]byte, error)

func (c Client) asker(ctx context.Context) Ask {
	return func(subject, body string, expect int) ([][]byte, error) {
		return c.ask(ctx, subject, body, expect, time.Second)
	}
}

// askServers decodes the replies to a request, and drops those that are errors.
func askServers[T any](ask Ask, subject, body string, expect int) ([]reply[T], error) {
	replies, err := ask(subject, body, expect)
	if err != nil {
		return nil, err
	}
	var all []reply[T]
	for _, data := range replies {
		var a reply[T]
		if err := json.Unmarshal(data, &a); err != nil {
			return nil, fmt.Errorf("cannot decode the reply to %s: %w", subject, err)
		}
		if a.Error == nil {
			all = append(all, a)
		}
	}
	return all, nil
}

// ask waits at most grace for each expected reply after the first.
func (c Client) ask(ctx context.Context, subject, body string, expect int, grace time.Duration) ([][]byte, error) {
	inbox := c.Conn.NewRespInbox()
	ctx, stop := c.Conn.Await(ctx, inbox, subject)
	defer stop()
	sub, err := c.Conn.SubscribeSync(inbox)
	if err != nil {
		return nil, err
	}
	defer func() { _ = sub.Unsubscribe() }() // The error does not matter, because the connection closes soon.
	if err := c.Conn.PublishRequest(subject, inbox, []byte(body)); err != nil {
		return nil, err
	}
	var all [][]byte
	deadline := time.Now().Add(c.Timeout)
	for expect == 0 || len(all) < expect {
		wait := time.Until(deadline)
		if len(all) > 0 && expect == 0 {
			wait = min(wait, quiet)
		} else if len(all) > 0 {
			wait = min(wait, grace) // A server that just failed must not cost the whole timeout.
		}
		next, cancel := context.WithTimeout(ctx, wait)
		m, err := sub.NextMsgWithContext(next)
		cancel()
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case err != nil && len(all) > 0:
			return all, nil
		case err != nil:
			return nil, err
		}
		all = append(all, m.Data)
	}
	return all, nil
}

// Fetch builds a View of the whole cluster for a system user, and of the user's own account otherwise.
func (c Client) Fetch(ctx context.Context) (*View, error) {
	v, err := SystemView(c.asker(ctx))
	if err == nil && v.lacksConnectedServer() { // A slow server must not be reported as down, nor its groups as leaderless.
		servers := max(len(v.Servers), v.Meta.Size)
		v, err = SystemView(func(subject, body string, expect int) ([][]byte, error) {
			return c.ask(ctx, subject, body, cmp.Or(expect, servers), slowReply)
		})
	}
	if errors.Is(err, nats.ErrNoResponders) {
		v = &View{}
		err = v.fetchAccount(ctx, c)
		v.count()
	}
	if err != nil {
		return nil, kvclient.Explain(err, "", "")
	}
	return v, nil
}

// lacksConnectedServer reports whether a server did not reply although its peers still consider it online.
func (v *View) lacksConnectedServer() bool {
	return v.Meta != nil && (v.Meta.leaderSilent || slices.ContainsFunc(v.Servers, func(s *Server) bool { return v.mayHideStreams(s.Name) }))
}

// SystemView builds the View of the system account.
func SystemView(ask Ask) (*View, error) {
	servers, err := askServers[monitor.Varz](ask, "$SYS.REQ.SERVER.PING.VARZ", "", 0)
	if err != nil {
		return nil, err
	}
	v := &View{System: true}
	if err := v.fetchSystem(ask, servers); err != nil {
		return nil, err
	}
	v.count()
	return v, nil
}

func (v *View) fetchSystem(ask Ask, servers []reply[monitor.Varz]) error {
	for _, s := range servers {
		d := &s.Data
		version := cmp.Or(d.Metadata[monitor.MetadataVersion], d.Version)
		v.Servers = append(v.Servers, &Server{
			id: s.Server.ID, Address: net.JoinHostPort(d.Host, strconv.Itoa(d.Port)),
			Name: s.Server.Name, Online: true, Version: version, Stats: true, SplitStore: strings.Fields(d.Metadata[monitor.MetadataSplitStore]),
			Uptime: d.Uptime, Memory: d.Mem, CPU: d.CPU, Connections: d.Connections, users: d.Metadata[monitor.MetadataUsers],
		})
		v.Name = s.Server.Cluster
	}
	healthy, err := askServers[monitor.Healthz](ask, "$SYS.REQ.SERVER.PING.HEALTHZ", `{"details":true,"route-certificate":true}`, len(servers))
	if err != nil {
		return err
	}
	for _, h := range healthy {
		if s := v.sender(h.Server); s != nil {
			s.setHealth(&h.Data, func(string) bool { return true })
		}
	}
	held, err := askServers[monitor.Jsz](ask, "$SYS.REQ.SERVER.PING.JSZ", `{"streams":true,"config":true,"lost":true}`, len(servers))
	if err != nil {
		return err
	}
	v.addMeta(held)
	v.addMembership(held)
	v.addStreams(held)
	v.addWarnings(held)
	for _, s := range v.Servers {
		s.streamsUnknown = !slices.ContainsFunc(held, func(h reply[monitor.Jsz]) bool { return v.sender(h.Server) == s })
	}
	return nil
}

func (v *View) addWarnings(held []reply[monitor.Jsz]) {
	v.Unconfigured = make(map[string][]string)
	for _, h := range held {
		maps.Copy(v.Unconfigured, h.Data.Unconfigured)
		if s := v.sender(h.Server); s != nil {
			s.DiskFull, s.unfitValue = h.Data.DiskFull, h.Data.UnfitValueBytes
			s.unjoined = h.Data.Meta != nil && h.Data.Meta.Size == 0
		}
	}
}

// addMeta records the meta group as its leader reports it, or as any member does if there is no leader.
func (v *View) addMeta(held []reply[monitor.Jsz]) {
	for _, h := range held {
		m := h.Data.Meta
		if m == nil || v.Meta != nil && v.Meta.Size > 0 && !leadsMeta(h) && v.brokenLink(m.Leader) == "" {
			continue
		}
		v.Meta = &Meta{Leader: m.Leader, leaderID: m.Peer, Size: m.Size, Quorum: m.Size/2 + 1, Others: allButLeader(m.Replicas, m.Leader, h.Server.Name)}
		if leadsMeta(h) {
			break
		}
	}
	if v.Meta == nil {
		return
	}
	if v.Server(v.Meta.Leader) == nil && v.brokenLink(v.Meta.Leader) == "" {
		v.Meta.leaderSilent = v.Meta.Leader != ""
		v.Meta.Leader = "" // The leader is down and its peers have not noticed yet.
	}
	v.addUnreachable(append([]*api.PeerInfo{{Name: v.Meta.Leader}}, v.Meta.Others...))
}

// allButLeader returns a group's members other than its leader. peers is the list that the server named reporter sent.
// A follower's list includes the leader and omits the follower itself, so both are corrected.
func allButLeader(peers []*api.PeerInfo, leader, reporter string) []*api.PeerInfo {
	if leader == "" || leader == reporter {
		return peers
	}
	named := func(name string) func(*api.PeerInfo) bool {
		return func(p *api.PeerInfo) bool { return p.Name == name }
	}
	peers = slices.DeleteFunc(slices.Clone(peers), named(leader))
	if !slices.ContainsFunc(peers, named(reporter)) {
		peers = append(peers, &api.PeerInfo{Name: reporter})
	}
	return peers
}

// addUnreachable adds to the view the servers that did not reply but are listed in peers.
func (v *View) addUnreachable(peers []*api.PeerInfo) {
	for _, p := range peers {
		if p.Name != "" && v.Server(p.Name) == nil {
			v.Servers = append(v.Servers, &Server{Name: p.Name, Silent: p.Active})
		}
	}
}

// addStreams records each stream as its leader reports it, or as any replica does if there is no leader.
func (v *View) addStreams(held []reply[monitor.Jsz]) {
	type key struct{ account, stream string }
	found, applied := make(map[key]*Group), make(map[key]map[string]uint64)
	for _, h := range held {
		for _, a := range h.Data.Accounts {
			for _, s := range a.Streams {
				k, c := key{cmp.Or(a.ID, a.Name), s.Name}, s.Cluster
				if applied[k] == nil {
					applied[k] = make(map[string]uint64)
				}
				applied[k][h.Server.Name] = s.State.LastSeq
				leads := c != nil && c.Leader == h.Server.Name && (s.Leading || h.Data.Membership == nil)
				if c == nil || found[k] != nil && !leads && (found[k].Leader != "" || v.brokenLink(c.Leader) == "") {
					continue
				}
				g := &Group{Account: a.Name, accountID: k.account, Stream: s.Name, Leader: c.Leader, Replicas: 1, Bytes: s.State.Bytes, Members: allButLeader(c.Replicas, c.Leader, h.Server.Name)}
				if leads && h.Data.Membership != nil {
					g.leaderID = h.Data.Membership.Peer
				}
				if s.Config != nil {
					g.Replicas, g.storage = max(1, s.Config.Replicas), s.Config.Storage
				}
				if s.Window != nil {
					g.windowBytes, g.undoLost = s.Window.Bytes, !s.Window.UndoLost.IsZero()
				}
				g.mirror, g.sources, g.applied, g.memoryLost = s.Mirror, s.Sources, applied[k], s.MemoryLost
				g.backupStopped = s.BackupStopped
				found[k] = g
			}
		}
	}
	for _, h := range held {
		for _, s := range h.Data.Lost {
			k := key{s.Account, s.Name}
			if found[k] == nil {
				g := &Group{Account: s.Account, accountID: s.Account, Stream: s.Name, Replicas: s.Replicas}
				for _, name := range s.Servers {
					g.Members = append(g.Members, &api.PeerInfo{Name: name, Offline: true})
				}
				found[k] = g
			}
			found[k].Lost = cmp.Or(found[k].Lost, s.Permanent)
		}
	}
	for _, g := range found { // order: sorted by count
		if v.Server(g.Leader) == nil {
			g.Leader = ""
		}
		v.Groups = append(v.Groups, g)
	}
}

// fetchAccount fills the view for a user outside the system account, from the servers' replies to a CONNZ request and
// the account's stream list.
func (v *View) fetchAccount(ctx context.Context, c Client) error {
	servers, err := askServers[monitor.Connz](c.asker(ctx), "$SYS.REQ.SERVER.PING.CONNZ", `{"limit":1,"auth":true}`, 0)
	if err != nil {
		return err
	}
	for _, s := range servers {
		version := cmp.Or(s.Server.Metadata[monitor.MetadataVersion], s.Server.Version)
		v.Servers = append(v.Servers, &Server{
			id: s.Server.ID, Name: s.Server.Name, Online: true, Version: version, SplitStore: strings.Fields(s.Server.Metadata[monitor.MetadataSplitStore]),
		})
		v.Name = s.Server.Cluster
	}
	var who reply[struct {
		Account string `json:"account"`
	}]
	if m, err := c.Conn.RequestWithContext(ctx, "$SYS.REQ.USER.INFO", nil); err == nil && json.Unmarshal(m.Data, &who) == nil {
		v.Account = who.Data.Account
	}
	streams, unavailable, err := kvclient.ListStreams[struct {
		Config struct {
			Name     string `json:"name"`
			Replicas int    `json:"num_replicas"`
		} `json:"config"`
		Cluster *api.ClusterInfo        `json:"cluster"`
		History *api.History            `json:"cleat_history"`
		Mirror  *api.StreamSourceInfo   `json:"mirror"`
		Sources []*api.StreamSourceInfo `json:"sources"`
		State   struct {
			Bytes uint64 `json:"bytes"`
		} `json:"state"`
	}](ctx, c.Client)
	for _, s := range streams {
		v.addListed(&Group{
			Stream: s.Config.Name, Replicas: s.Config.Replicas, Bytes: s.State.Bytes, mirror: s.Mirror, sources: s.Sources,
			memoryLost: s.History.RecentMemoryLoss(time.Now()),
		}, s.Cluster)
	}
	for _, s := range unavailable {
		v.addListed(&Group{Stream: s.Name, Replicas: s.Replicas, Lost: s.Lost, Unavailable: true}, s.Cluster)
	}
	return err
}

// addListed adds a stream from the account's stream list.
func (v *View) addListed(g *Group, placed *api.ClusterInfo) {
	g.Account, g.Replicas = v.Account, max(1, g.Replicas)
	if placed != nil {
		g.Leader, g.Members = placed.Leader, placed.Replicas
	}
	if g.Unavailable && g.Leader != "" { // The server that was asked remembers a leader that did not answer.
		s := v.Server(g.Leader)
		g.Leader, g.Members = "", append(g.Members, &api.PeerInfo{Name: g.Leader, Offline: s == nil || !s.Online})
	}
	if g.Lost == "" {
		v.addUnreachable(g.Members)
	}
	if v.Name == "" && len(v.Servers) == 1 && !g.Unavailable {
		g.Leader = v.Servers[0].Name // A standalone server reports no leader.
	}
	v.Groups = append(v.Groups, g)
}
