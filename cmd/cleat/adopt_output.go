package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/adopt"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// adoptRecord describes one stream in the structured output of `cleat adopt check` and `cleat adopt follow`.
type adoptRecord struct {
	Stream    string   `json:"stream"`
	Phase     string   `json:"phase"`
	Messages  uint64   `json:"messages"`
	Bytes     uint64   `json:"bytes"`
	Consumers int      `json:"consumers"`
	LastSeq   uint64   `json:"last_seq"`
	CopiedSeq uint64   `json:"copied_seq"`
	Obstacle  string   `json:"obstacle"` // "" if the stream can be migrated
	Notes     []string `json:"notes"`
}

func newAdoptRecord(s *adopt.Status) adoptRecord {
	r := adoptRecord{Stream: s.Name, Phase: string(s.Phase), Notes: append([]string{}, s.Notes()...)}
	if s.Old != nil {
		r.Messages, r.Bytes, r.Consumers, r.LastSeq = s.Old.Msgs, s.Old.Bytes, s.Old.Consumers, s.Old.LastSeq
	}
	if s.New != nil {
		r.CopiedSeq = s.New.LastSeq
	}
	if err := s.Obstacle(); err != nil {
		r.Obstacle = err.Error()
	}
	return r
}

// advise prints a line of advice. With structured output it goes to standard error, so that it is not lost.
func (a *adoptRun) advise(format string, args ...any) {
	if a.out.Structured() {
		fmt.Fprintf(cli.Stderr, format+"\n", args...)
	} else {
		a.out.Printf(format+"\n", args...)
	}
}

// suggest prints advice followed by a command to run against the migration's new side (cleat).
func (a *adoptRun) suggest(text, command string) {
	a.advise("%s: %s", text, command)
	if note := a.m.New.Target.SecretsNote(); note != "" {
		a.advise("  %s", note)
	}
}

// warnOfClients lists the clients still connected to the side that no longer serves the streams, because their reads
// still succeed but return stale data.
func (a *adoptRun) warnOfClients(ctx context.Context, side *adopt.Side) {
	if side == a.m.Old && len(a.m.Directories) > 0 {
		return
	}
	a.advise("Warning: readers and watchers left on %s get stale data without an error.", side.Name())
	clients, total, err := side.Clients(ctx)
	switch {
	case err != nil:
		a.advise("Cannot list the clients that are still connected there (%v). Check /connz on its monitoring port.", err)
		return
	case total == 0:
		a.advise("No other clients of this account are connected there.")
		return
	}
	a.advise("%s of this account still connected there:", cli.Plural(total, "client"))
	clients = clients[:min(len(clients), clientsShown)]
	for _, c := range clients {
		details := []string{net.JoinHostPort(c.IP, strconv.Itoa(c.Port)), cli.Plural(c.Subscriptions, "subscription")}
		if c.Name != "" {
			details = append(details, fmt.Sprintf("name %q", c.Name))
		}
		if c.Kind == "Leafnode" {
			details = append(details, "leaf node")
		}
		if c.Server != "" {
			details = append(details, "on "+c.Server)
		}
		a.advise("  %s", strings.Join(details, ", "))
	}
	if more := total - len(clients); more > 0 {
		a.advise("  and %d more; /connz on the monitoring port lists all", more)
	}
}

const clientsShown = 100

func (a *adoptRun) check(ctx context.Context) error {
	statuses, err := a.m.Check(ctx)
	if err != nil {
		return err
	}
	records := project(statuses, newAdoptRecord)
	var blocked, migrated int
	for _, s := range statuses {
		if s.Obstacle() != nil {
			blocked++
		} else if s.Migrated() {
			migrated++
		}
	}
	if a.out.Structured() {
		err = a.out.List(records)
	} else {
		a.showStreams(records)
		if pending := len(records) - migrated; pending > 0 {
			a.out.Printf("%d of %d streams can be migrated. To list unsupported settings of the old server: cleat server -t -c nats.conf\n", pending-blocked, pending)
		}
		if migrated > 0 {
			a.out.Printf("%s already migrated.\n", cli.Plural(migrated, "stream"))
		}
	}
	if migrated > 0 {
		a.warnOfClients(ctx, a.m.Old)
	}
	if err == nil && blocked == len(records) {
		e := &cli.Error{Code: cli.ExitConflict, Err: errors.New("no stream can be migrated")}
		if note := a.m.New.Target.SecretsNote(); note != "" {
			e.Hints = []string{note}
		}
		return e
	}
	return err
}

func (a *adoptRun) showStreams(records []adoptRecord) {
	t := a.style.NewTable("Streams of "+a.m.Old.Name(), "Stream", "Phase", "Messages", "Size", "Consumers", "Last Sequence", "Copied")
	for _, r := range records {
		t.AppendRow([]any{r.Stream, r.Phase, cli.Comma(r.Messages), cli.Bytes(r.Bytes), r.Consumers, cli.Comma(r.LastSeq), cli.Comma(r.CopiedSeq)})
	}
	cli.Render(a.out, t)
	for _, r := range records {
		if r.Obstacle != "" {
			a.out.Printf("%s cannot be migrated: %s\n", r.Stream, r.Obstacle)
		}
		for _, n := range r.Notes {
			a.out.Printf("%s: %s\n", r.Stream, n)
		}
	}
}

// followInterval is the pause between two rounds of copying.
const followInterval = 250 * time.Millisecond

// follow copies the streams repeatedly, and prints each stream's status after it was copied for the first time.
func (a *adoptRun) follow(ctx context.Context, once bool) error {
	var mu sync.Mutex // guards reported and the output
	reported, records := make(map[string]bool), a.out.Stream(reflect.TypeFor[adoptRecord]())
	round := func(ctx context.Context, m *adopt.Move) error {
		begun := time.Now()
		s, copied, err := m.Follow(ctx)
		mu.Lock()
		defer mu.Unlock()
		if err != nil || reported[m.Name] {
			return err
		}
		reported[m.Name] = true
		switch {
		case a.out.Structured():
			return records.Write(newAdoptRecord(s))
		case copied:
			a.out.Printf("%s is copied: %s messages up to sequence %s, in %s\n", m.Name, cli.Comma(s.New.Msgs), cli.Comma(s.New.LastSeq), cli.Age(time.Since(begun)))
		case s.Obstacle() != nil:
			a.out.Printf("%s is skipped: %v\n", m.Name, s.Obstacle())
		case s.IsMirror():
			a.out.Printf("%s is a mirror, so it is recreated at the switch\n", m.Name)
		default:
			a.out.Printf("%s needs no copying, because its phase is %q\n", m.Name, s.Phase)
		}
		return a.out.Flush()
	}
	for dropped := false; ; {
		moves, err := a.m.Moves(ctx) // Streams may have been added.
		if err == nil && !dropped {
			err = a.m.DropLargerCopies(ctx, moves)
			dropped = err == nil
		}
		if err == nil {
			err = a.m.Each(ctx, moves, round)
		}
		if once || err != nil && !natskv.Recoverable(err) {
			return err
		}
		if !loop.Sleep(ctx, followInterval) {
			return ctx.Err()
		}
	}
}

// switchRecord is a stream that was switched or rolled back.
type switchRecord struct {
	Stream    string  `json:"stream"`
	Messages  uint64  `json:"messages"`
	LastSeq   uint64  `json:"last_seq"`
	Compared  uint64  `json:"compared"`
	Consumers int     `json:"consumers"`
	Paused    float64 `json:"paused"` // seconds during which neither side accepted writes
}

func newSwitchRecord(r *adopt.Result) switchRecord {
	return switchRecord{r.Name, r.Messages, r.Last, r.Compared, r.Consumers, r.Paused.Seconds()}
}

// showResults reports that streams moved from one side to the other.
func (a *adoptRun) showResults(ctx context.Context, results []*adopt.Result, from, to *adopt.Side) error {
	slices.SortFunc(results, func(a, b *adopt.Result) int { return strings.Compare(a.Name, b.Name) })
	if a.out.Structured() {
		if err := a.out.List(project(results, newSwitchRecord)); err != nil {
			return err
		}
	} else {
		t := a.style.NewTable("Streams", "Stream", "Messages", "Last Sequence", "Compared", "Consumers", "Write Downtime")
		for _, r := range results {
			t.AppendRow([]any{r.Name, cli.Comma(r.Messages), cli.Comma(r.Last), cli.Comma(r.Compared), r.Consumers, cli.Age(r.Paused)})
		}
		cli.Render(a.out, t)
		a.out.Printf("Both sides are equal. Move the clients now, to %s\n", to.URL())
	}
	// Flush before the slow listing of clients below. Clients cannot write until the user sees this result and points
	// them at the other server.
	if err := a.out.Flush(); err != nil {
		return err
	}
	a.warnOfClients(ctx, from)
	return nil
}

func (a *adoptRun) switchOver(ctx context.Context) error {
	m := a.m
	results, err := m.Switch(ctx, func(streams int) error {
		return a.confirm(ctx, a.force, fmt.Sprintf("Switch %s from %s to %s? The old server will reject writes to them.",
			cli.Plural(streams, "stream"), m.Old.Name(), m.New.Name()), "")
	})
	if err != nil {
		return err
	}
	if err := a.showResults(ctx, results, m.Old, m.New); err != nil || len(results) == 0 {
		return err
	}
	for _, r := range results {
		a.noteReplicas(ctx, r.Name)
	}
	if len(m.Directories) > 0 {
		a.advise("To roll back, start nats-server on %s again and run: %s", cli.Words(m.Directories...),
			m.New.Target.Command(slices.Concat([]string{"cleat", "adopt", "back"}, m.Streams, []string{"--from", "URL"})...))
	} else {
		a.advise("To roll back: %s", m.Command("back", m.Streams...))
	}
	a.suggest("To finish, after which rollback is impossible", m.Command("finish", m.Streams...))
	return nil
}

func (a *adoptRun) back(ctx context.Context) error {
	m := a.m
	results, err := m.Rollback(ctx, func(streams int) error {
		for _, warning := range m.Ignored(ctx) {
			fmt.Fprintf(cli.Stderr, "cleat: warning: %s\n", warning)
		}
		return a.confirm(ctx, a.force, fmt.Sprintf("Roll back %s to %s? cleat will reject writes to them.", cli.Plural(streams, "stream"), m.Old.Name()), "")
	})
	if err != nil {
		return err
	}
	if err := a.showResults(ctx, results, m.New, m.Old); err != nil {
		return err
	}
	a.suggest("The copies in cleat are read-only. Before you migrate again, list the ones to delete", m.Command("check", m.Streams...))
	return nil
}

func (a *adoptRun) finish(ctx context.Context) error {
	m := a.m
	finished, left, err := m.Finish(ctx, func(streams int) error {
		a.warnOfClients(ctx, m.Old)
		return a.confirm(ctx, a.force, fmt.Sprintf("Finish the migration of %s? Rollback to %s will be impossible.", cli.Plural(streams, "stream"), m.Old.Name()), "")
	})
	if err != nil {
		return err
	}
	if a.out.Structured() {
		return a.out.Object(struct {
			Finished []string `json:"finished"`
		}{append([]string{}, finished...)})
	}
	a.out.Printf("Finished the migration of %s.\n", cli.Plural(len(finished), "stream"))
	switch {
	case len(left) > 0:
		a.out.Printf("Keep the old server running. These streams are not migrated: %s\n", strings.Join(firstLines(left), ", "))
	case len(m.Streams) == 0 && len(finished) > 0:
		a.out.Printf("All streams of this account are migrated. Stop the old server once its other accounts are migrated too.\n")
	}
	return nil
}
