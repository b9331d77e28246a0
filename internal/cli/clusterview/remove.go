package clusterview

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
)

// CheckRemoval returns an error if the server cannot be removed, or if that would lose data and acceptLoss is false.
// The server makes the final decision; this check comes before the confirmation prompt.
func (v *View) CheckRemoval(name string, acceptLoss bool) error {
	switch {
	case !v.System:
		return notSystem()
	case v.Meta == nil:
		return errors.New("this server is standalone, so there is no cluster to remove it from")
	case v.Server(name) == nil:
		e := &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("the cluster has no server named %s", name)}
		for _, s := range v.Servers {
			e.Hints = append(e.Hints, s.Name)
		}
		return e
	}
	if losses := v.losses(name); len(losses) > 0 && !acceptLoss {
		return &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("server %s is still needed", name), Hints: append(losses,
			"move or delete these first, or force the removal with --accept-data-loss")}
	}
	return nil
}

// Remove removes a server of v from the cluster. It returns once the server has lost its vote in the meta group.
func (c Client) Remove(ctx context.Context, v *View, name string, acceptLoss bool) error {
	const subject = jetstream.DefaultAPIPrefix + "SERVER.REMOVE"
	err := c.change(ctx, subject, api.RemovalRequest{ServerRemoveRequest: v.removal(name), AcceptDataLoss: acceptLoss})
	if stillNeeded(err) {
		return &cli.Error{Code: cli.ExitConflict, Err: errors.New(strings.TrimPrefix(err.Error(), refusedRemoval))}
	}
	return systemOnly(err)
}

// refusedRemoval is the prefix of the error description with which a server refuses an unsafe removal.
var refusedRemoval = api.ErrPeerRemap.Description + ": "

func stillNeeded(err error) bool { return err != nil && strings.HasPrefix(err.Error(), refusedRemoval) }

// removal builds the request to remove the named server. The request includes the server's id, because a replacement
// server may have taken the name by the time the request arrives.
func (v *View) removal(name string) api.ServerRemoveRequest {
	req := api.ServerRemoveRequest{Peer: name}
	if name == v.Meta.Leader {
		req.PeerID = v.Meta.leaderID
	}
	for _, p := range v.Meta.Others {
		if p.Name == name {
			req.PeerID = p.Peer
		}
	}
	return req
}

// losses describes what removing the named server would cost: the Raft groups that would lose their quorum, and the
// streams that would lose their only replica.
func (v *View) losses(name string) []string {
	var all []string
	if others := v.OnlineServers(); v.Meta.Leader == "" {
		all = append(all, "the cluster has no meta leader, so its membership cannot change")
	} else if s := v.Server(name); s.Online && others-1 < (v.Meta.Size-1)/2+1 {
		all = append(all, fmt.Sprintf("%s would remain online, but the quorum is %d", cli.Plural(others-1, "server"), (v.Meta.Size-1)/2+1))
	}
	for _, g := range v.Groups {
		on := g.Leader == name || slices.ContainsFunc(g.Members, func(m *api.PeerInfo) bool { return m.Name == name })
		if !on {
			continue
		}
		what := kv.Label(g.Stream)
		if g.Account != "$G" {
			what += " of account " + g.Account
		}
		online, quorum := v.online(g)
		if s := v.Server(name); s.Online {
			online--
		}
		switch {
		case g.Replicas == 1:
			all = append(all, what+" has its only replica there")
		case online < quorum:
			all = append(all, fmt.Sprintf("%s would have %d of %d replicas online, but the quorum is %d", what, online, g.Replicas, quorum))
		}
	}
	return all
}
