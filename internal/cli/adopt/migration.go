package adopt

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/cli"
)

// Options select the server to migrate from (the old side) and the streams to migrate.
type Options struct {
	From        string   // the old server: a URL or the name of a context
	Creds       string   // a credentials file for the old server
	Directories []string // instead of From: the store_dir of each stopped server
	Account     string   // the account in Directories
	Program     string   // the nats-server that reads Directories
	Replicas    int      // on the new side; 0 leaves the counts to the server
	Streams     []string // names of streams, buckets or object stores; empty for all
	// Log receives progress messages, from several goroutines.
	Log func(format string, args ...any)
}

// DefaultProgram is the default of Options.Program.
const DefaultProgram = "nats-server"

// sourceFlags returns the command-line flags that select the server to migrate from, without secrets.
func (o *Options) sourceFlags() (flags []string) {
	if len(o.Directories) == 0 {
		flags = []string{"--from", cli.MaskURLs(o.From)}
		if cli.IsInlineSecret(o.Creds) {
			return append(flags, "--from-creds", "FILE")
		} else if o.Creds != "" {
			return append(flags, "--from-creds", o.Creds)
		}
		return flags
	}
	for _, dir := range o.Directories {
		flags = append(flags, "--from-dir", dir)
	}
	if o.Account != "" {
		flags = append(flags, "--from-account", o.Account)
	}
	if o.Program != DefaultProgram {
		flags = append(flags, "--nats-server", o.Program)
	}
	return flags
}

// Migration runs the steps of a migration for a set of streams, and retries them while a server is unavailable.
type Migration struct {
	Options
	Old, New *Side

	oldSession, newSession *cli.Session
	offline                *offlineServers // nil unless Directories is set
}

// Open connects to the old side, the nats-server to migrate from. If o names store directories instead of a server,
// Open first starts nats-server on copies of them. The old server's address and credentials come from o, and the other
// connection settings from connection. The caller must Close the migration.
func Open(ctx context.Context, o Options, connection *cli.Options, to *cli.Session) (_ *Migration, err error) {
	m := &Migration{Options: o, New: newSide(to), newSession: to}
	defer func() {
		if err != nil {
			m.Close()
		}
	}()
	from := o.From
	if len(o.Directories) > 0 {
		if m.offline, err = startOffline(ctx, &m.Options); err != nil {
			return nil, err
		}
		from = m.offline.url
	}
	if from == "" {
		e := cli.Usagef("the server to migrate from is missing")
		e.Hints = []string{"name it: --from nats://old:4222 or --from CONTEXT; for a stopped server, --from-dir DIR"}
		return nil, e
	}
	if m.oldSession, err = connection.Elsewhere(from, o.Creds).Connect(ctx, cli.Stderr); err != nil {
		return nil, oldServerError(err)
	}
	m.Old = newSide(m.oldSession)
	if v := m.Old.Conn.ConnectedServerVersion(); !supported(v) {
		return nil, &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("the old server is version %s, but migration requires 2.10 or later", v),
			Hints: []string{`upgrade it first, or move the buckets one at a time with the kv commands "backup" and "restore"`}}
	}
	if m.Old.Conn.ConnectedServerId() == to.Conn.ConnectedServerId() {
		return nil, cli.Usagef("--from and --server are the same server, %s", m.New.URL())
	}
	if m.offline != nil {
		if err := m.offline.awaitCluster(ctx, m.Old, o.Streams); err != nil {
			return nil, err
		}
	}
	return m, nil
}

func newSide(s *cli.Session) *Side {
	target := s.Target
	if !slices.Contains(target.Flags, "--server") && !strings.Contains(s.URL, "@") {
		// Put --server into suggested commands even if it is the default. During a migration, the default in the user's
		// shell is often the other server.
		target.Flags = append([]string{"--server", s.URL}, target.Flags...)
	}
	return &Side{Conn: s.Conn, API: s.API(), Timeout: s.Timeout, Target: target}
}

// Close disconnects from the old side, and stops it if Open started it.
func (m *Migration) Close() {
	if m.oldSession != nil {
		m.oldSession.Close()
	}
	if m.offline != nil {
		m.offline.close()
	}
}

// Command returns a `cleat adopt` command line that runs subcommand against this migration's old and new servers.
func (m *Migration) Command(subcommand string, args ...string) string {
	return m.New.Target.Command(slices.Concat([]string{"cleat", "adopt", subcommand}, args, m.sourceFlags())...)
}

// Explain replaces a timeout error with a permission violation that the old server reported, if there was one. A denied
// request gets no reply, so it looks like a timeout.
func (m *Migration) Explain(err error) error {
	if known := m.oldSession.Explain(err); known != err {
		return oldServerError(known)
	}
	return err
}

// oldServerError replaces the hints in an error from connecting to the old server. The usual hints name flags such as
// --user, which apply to the new server.
func oldServerError(err error) error {
	var e *cli.Error
	if !errors.As(err, &e) {
		return err
	}
	hint := "check that the old server is running and that --from is its URL or the name of a context"
	if e.Code == cli.ExitAuth {
		hint = "authenticate to the old server with --from nats://USER:PASSWORD@HOST:4222, --from-creds FILE or --from CONTEXT"
	}
	return &cli.Error{Code: e.Code, Err: fmt.Errorf("old server: %w", e.Err), Hints: []string{hint}}
}

// progressInterval is the shortest time between two progress messages about one stream.
const progressInterval = 2 * time.Second

// Moves returns a Move for each selected stream of the old side.
func (m *Migration) Moves(ctx context.Context) (moves []*Move, err error) {
	names, err := selectStreams(ctx, m.Old, m.Streams)
	if errors.Is(err, errNotFound) {
		return nil, &cli.Error{Code: cli.ExitNotFound, Err: err, Hints: []string{"list its streams: " + m.Command("check")}}
	}
	if errors.Is(err, nats.ErrNoResponders) {
		return nil, &cli.Error{Code: cli.ExitUnavailable, Err: fmt.Errorf("JetStream is not available on %s, so there are no streams to migrate", m.Old.Name()),
			Hints: []string{"check that --from names the right server, and a user of the right account"}}
	}
	for _, name := range names {
		logged := time.Now()
		moves = append(moves, &Move{From: m.Old, To: m.New, Name: name, Replicas: m.Replicas, Origin: m.Old.Name(), Progress: func(at, of uint64) {
			if time.Since(logged) > progressInterval {
				logged = time.Now()
				m.Log("%s: copied up to sequence %s of %s", name, cli.Comma(at), cli.Comma(of))
			}
		}})
	}
	return moves, err
}

// Statuses returns the status of each selected stream.
func (m *Migration) Statuses(ctx context.Context) ([]*Status, error) {
	moves, err := m.Moves(ctx)
	if err != nil {
		return nil, err
	}
	return collect(ctx, m, moves, (*Move).Status)
}

// Switch copies and compares the streams, fences the old side, and makes the new side serve them. confirm is called
// with the number of streams before anything changes.
func (m *Migration) Switch(ctx context.Context, confirm func(streams int) error) ([]*Result, error) {
	statuses, err := m.Check(ctx)
	if err != nil {
		return nil, err
	}
	var moves []*Move
	for _, s := range statuses {
		if err := s.Obstacle(); err != nil {
			return nil, &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("%s cannot be migrated: %w", s.Name, err),
				Hints: []string{"to migrate other streams, name them: " + m.Command("switch", "STREAM...")}}
		}
		moves = append(moves, s.move)
	}
	if err := confirm(len(moves)); err != nil {
		return nil, err
	}
	if err := m.DropLargerCopies(ctx, moves); err != nil {
		return nil, fmt.Errorf("%w; nothing was switched", err)
	}
	prepared, err := collect(ctx, m, moves, (*Move).prepare)
	if err != nil {
		return nil, fmt.Errorf("%w; nothing was switched", err)
	}
	results, err := collect(ctx, m, moves, func(move *Move, ctx context.Context) (*Result, error) {
		return move.switchOver(ctx, prepared[slices.Index(moves, move)])
	})
	for _, r := range results {
		if r.Warning != "" {
			m.Log("warning: %s: %s", r.Name, r.Warning)
		}
	}
	if err != nil {
		hints := []string{"do not move the clients yet; retry: " + m.Command("switch", m.retryArgs()...)}
		if m.Replicas != 1 && outOfSpace(err) {
			hints = append(hints, outOfSpaceHint)
		}
		if m.offline == nil {
			hints = append(hints, "or reopen the old server: "+m.Command("back", m.Streams...))
		}
		return nil, &cli.Error{Code: max(cli.ExitGeneral, cli.ExitCode(err)), Hints: hints,
			Err: fmt.Errorf("%d of %d streams were switched: %w", len(results), len(moves), err)}
	}
	return results, nil
}

// retryArgs returns the command-line arguments that select the same streams and replica count, for a suggested retry.
func (m *Migration) retryArgs() []string {
	if m.Replicas == 0 {
		return m.Streams
	}
	return append(slices.Clone(m.Streams), "--replicas", fmt.Sprint(m.Replicas))
}

// Check returns the migration status of each stream. Unlike Statuses, it fails if the old server has no streams, which
// usually means that the wrong server or account was given.
func (m *Migration) Check(ctx context.Context) ([]*Status, error) {
	statuses, err := m.Statuses(ctx)
	if err == nil && len(statuses) == 0 {
		return nil, &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("%s has no streams in this account, so there is nothing to migrate", m.Old.Name()),
			Hints: []string{"check that --from names the right server, and a user of the right account"}}
	}
	return statuses, err
}

// Rollback makes the old side serve the streams again, with the writes that the new side accepted. confirm is called
// with the number of streams before anything changes.
func (m *Migration) Rollback(ctx context.Context, confirm func(streams int) error) ([]*Result, error) {
	statuses, err := m.Statuses(ctx)
	if err == nil || cli.ExitCode(err) == cli.ExitNotFound {
		if missing := m.retry(ctx, m.checkMissing); missing != nil {
			return nil, missing
		}
	}
	if err != nil {
		return nil, err
	}
	var origins, derived []*Move
	for _, s := range statuses {
		switch migrated := s.Phase == Switched || s.Phase == Fenced; {
		case migrated && s.isDerived():
			derived = append(derived, s.move)
		case migrated:
			origins = append(origins, s.move)
		case len(m.Streams) > 0:
			return nil, &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("%s cannot be rolled back, because its migration phase is %q", s.Name, s.Phase)}
		}
	}
	count := len(origins) + len(derived)
	if count == 0 {
		return nil, &cli.Error{Code: cli.ExitConflict, Err: errors.New("nothing to roll back: no stream is switched, or the migration is finished"),
			Hints: []string{"show the phase of each stream: " + m.Command("check")}}
	}
	if err := confirm(count); err != nil {
		return nil, err
	}
	results, err := collect(ctx, m, origins, (*Move).rollback)
	more, errMore := collect(ctx, m, derived, (*Move).rollback) // Mirrors and sources follow the streams that they copy.
	if results, err = append(results, more...), errors.Join(err, errMore); err != nil {
		return nil, &cli.Error{Code: max(cli.ExitGeneral, cli.ExitCode(err)), Err: fmt.Errorf("%d of %d streams were rolled back: %w", len(results), count, err),
			Hints: []string{"retry the remaining streams: " + m.Command("back", m.remaining(statuses, results)...)}}
	}
	return results, nil
}

// remaining returns the names of the streams that have no result yet, for a suggested retry. It returns nil if the user
// did not select streams by name.
func (m *Migration) remaining(statuses []*Status, results []*Result) (names []string) {
	for _, s := range statuses {
		if len(m.Streams) > 0 && !slices.ContainsFunc(results, func(r *Result) bool { return r.Name == s.Name }) {
			names = append(names, s.Name)
		}
	}
	return names
}

// checkMissing fails if a switched stream cannot be rolled back because the old side has lost it.
func (m *Migration) checkMissing(ctx context.Context) error {
	names, err := missingOnOldSide(ctx, m.Old, m.New, m.Streams)
	if err != nil || len(names) == 0 {
		return err
	}
	return &cli.Error{
		Code: cli.ExitNotFound,
		Err:  fmt.Errorf("nothing was rolled back: %s no longer has %s", m.Old.Name(), strings.Join(names, ", ")),
		Hints: []string{
			"if the old server was killed, check its log and see docs/moving-from-nats-server.md",
			"if the stream was deleted there, stop its writers and back it up from cleat: " + m.New.Target.Command("nats", "stream", "backup", names[0], "DIR"),
			"then restore it on the old server: " + m.Old.Target.Command("nats", "stream", "restore", "DIR"),
			"to roll back the other streams, name them: " + m.Command("back", "STREAM..."),
		},
	}
}

// Finish ends the migration of the streams that were switched to cleat, after which they cannot be rolled back. It
// returns their names in finished. left names the selected streams that the old server still serves. confirm is called
// with the number of streams before anything changes.
func (m *Migration) Finish(ctx context.Context, confirm func(streams int) error) (finished, left []string, err error) {
	statuses, err := m.Statuses(ctx)
	if err != nil {
		return nil, nil, err
	}
	var moves []*Move
	for _, s := range statuses {
		if s.Phase == Switched {
			finished, moves = append(finished, s.Name), append(moves, s.move)
		} else if !s.Migrated() {
			left = append(left, s.Name)
		}
	}
	if len(moves) == 0 {
		return nil, left, nil
	}
	if err := confirm(len(moves)); err != nil {
		return nil, nil, err
	}
	return finished, left, m.Each(ctx, moves, func(ctx context.Context, move *Move) error { return move.finish(ctx) })
}
