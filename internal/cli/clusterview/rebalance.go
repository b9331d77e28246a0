package clusterview

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/cluster/placement"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// ReplicaMove is a replica that was moved to another server, or would be.
type ReplicaMove struct {
	Account string  `json:"account"`
	Stream  string  `json:"stream"`
	Bucket  *string `json:"bucket"` // null unless the stream is a bucket
	From    string  `json:"from"`
	To      string  `json:"to"`
	Bytes   uint64  `json:"bytes"`
	Reason  string  `json:"reason"` // load, zone or tags

	title string
}

// Title names the stream for people.
func (m *ReplicaMove) Title() string { return m.title }

// BalanceReplicas moves replicas, one at a time, until they satisfy the placement rules and are spread evenly by count
// and bytes. Each move is reported to the moved callback; with dryRun, the moves are only reported. The stuck callback
// then receives each replica that has to leave its server and cannot.
func (c Client) BalanceReplicas(ctx context.Context, v *View, dryRun bool, moved, stuck func(ReplicaMove)) error {
	if v.Name == "" {
		return errors.New("this server is standalone, so there is no other server to move replicas to")
	}
	l, err := c.layout(ctx)
	if err != nil {
		return kvclient.Explain(err, "", "")
	}
	sizes := make(map[[2]string]uint64, len(v.Groups))
	account := func(name string) string {
		if !v.System {
			return "" // The view may not know the name of its only account.
		}
		return name
	}
	for _, g := range v.Groups {
		sizes[[2]string{account(g.Account), g.Stream}] = g.Bytes
	}
	plan := l.Balance(func(s *api.LayoutStream) uint64 { return sizes[[2]string{account(s.Account), s.Name}] })
	for i, m := range plan {
		record := ReplicaMove{
			Account: m.Stream.Account, Stream: m.Stream.Name, Bucket: bucketOrNil(m.Stream.Name),
			From: m.From.Name, To: m.To.Name, Bytes: m.Bytes, Reason: m.Reason, title: v.titleIn(m.Stream),
		}
		if !dryRun {
			if err := c.moveReplica(ctx, m); err != nil {
				return &cli.Error{
					Code:  cli.ExitCode(err),
					Err:   fmt.Errorf("move %d of %d, %s from %s to %s: %w", i+1, len(plan), record.title, record.From, record.To, err),
					Hints: []string{"check the cluster: cleat cluster status", "then continue: cleat cluster balance --replicas"},
				}
			}
		}
		moved(record)
	}
	for _, m := range l.Stuck(plan) {
		stuck(ReplicaMove{From: m.From.Name, Reason: m.Reason, title: v.titleIn(m.Stream)})
	}
	return nil
}

// layoutFailuresMax is how many polls in a row may fail while a replica moves, for example during an election.
const layoutFailuresMax = 5

// moveReplica starts a replica move and waits until it completes or can no longer complete. The wait has no timeout of
// its own, because the duration depends on the amount of data.
func (c Client) moveReplica(ctx context.Context, m placement.Move) error {
	subject := c.APIPrefix() + api.ReplicaMoveSubject + "." + m.Stream.Account + "." + m.Stream.Name
	if err := c.change(ctx, subject, api.ReplicaMoveRequest{From: m.From.ID, To: m.To.ID}); err != nil {
		return err
	}
	for failures := 0; ; {
		if !loop.Sleep(ctx, layoutPoll) {
			return ctx.Err()
		}
		l, err := c.layout(ctx)
		if err != nil {
			failures++
			if failures >= layoutFailuresMax {
				return err
			}
			continue
		}
		failures = 0
		if done, err := moveOutcome(l, m); done {
			return err
		}
	}
}

// moveOutcome reports whether to stop waiting for a replica move. The error is nil if the move has completed, and
// otherwise says why it cannot complete.
func moveOutcome(l placement.Layout, m placement.Move) (done bool, err error) {
	i := slices.IndexFunc(l.Streams, func(s api.LayoutStream) bool { return s.Account == m.Stream.Account && s.Name == m.Stream.Name })
	if i < 0 {
		return true, errors.New("the stream was deleted")
	}
	s := &l.Streams[i]
	online := func(id string) bool {
		return slices.ContainsFunc(l.Servers, func(s api.LayoutServer) bool { return s.ID == id && s.Online })
	}
	offline := len(slices.DeleteFunc(slices.Clone(s.Servers), online))
	switch {
	case !s.Moving && slices.Contains(s.Servers, m.To.ID):
		return true, nil
	case !s.Moving:
		return true, errors.New("the move was canceled")
	case !online(m.To.ID):
		return true, fmt.Errorf("server %s went offline; the move resumes when it returns", m.To.Name)
	case 2*offline >= len(s.Servers):
		return true, errors.New("the stream lost its quorum; the move resumes when its servers return")
	}
	return false, nil
}
