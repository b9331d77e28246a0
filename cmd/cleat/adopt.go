package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/adopt"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/config"
)

// adoptCommand is what the adopt commands share.
type adoptCommand struct {
	client
	from, creds string
	directories []string // of one server, or of those of a cluster
	account     string   // in them
	program     string   // that reads them
	replicas    int
	force       bool
}

// source is how the command line names where streams come from.
func (k *adoptCommand) source() string {
	if len(k.directories) == 0 {
		return "--from " + asWord(config.RedactURL(k.from))
	}
	var words []string
	for _, dir := range k.directories {
		words = append(words, "--from-dir", asWord(dir))
	}
	if k.account != "" {
		words = append(words, "--from-account", asWord(k.account))
	}
	return strings.Join(words, " ")
}

// asWord quotes a text that a shell would not take for one word, or for another one.
func asWord(s string) string {
	if !strings.ContainsAny(s, " \t$&;()<>|*?[#~\"'\\`") {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}

// newAdoptCommand is `cleat adopt`.
func newAdoptCommand(options *cli.Options) *cobra.Command {
	k := &adoptCommand{client: client{options: options, format: cli.Table}}
	cmd := cli.Group(&cobra.Command{
		Use:   "adopt",
		Short: "Take buckets and streams over from a running nats-server, or give them back",
		Long: `Moves buckets, object stores and streams from a running nats-server, or a cluster of them, to cleat, with their
sequences, times, headers and durable consumers. Clients go on using the old server until the switch, which takes seconds.

  1. check    looks at both servers, changes nothing, and says what cannot be taken over
  2. follow   copies everything, and what is written from then on; stop it and start it again as you like
  3. switch   has the old server refuse writes, compares both sides message by message, and has cleat take over
  4. move the clients to cleat; what went wrong can still be undone: back
  5. finish   ends that

--from names the old server, by URL or by a context of the nats tool; --server and the like are about cleat. Each run moves the
streams of one account: that of the users it connects as. What has been done stands in the streams, so that another machine can go on.

--from-dir takes over from what a nats-server that was stopped has left in its store_dir. Your own nats-server reads a copy of it. For a cluster it is given for
each server, with the server's name.`,
		Example: `  cleat adopt check  --from nats://old:4222 --server nats://new:4222
  cleat adopt follow --from nats://old:4222 --server nats://new:4222
  cleat adopt switch --from nats://old:4222 --server nats://new:4222`,
	})
	k.addOutputFlag(cmd)
	cmd.PersistentFlags().StringVar(&k.from, "from", "", "the old server: a `URL`, or the name of a context")
	cmd.PersistentFlags().StringVar(&k.creds, "from-creds", "", "credentials `FILE` for the old server")
	cmd.PersistentFlags().StringArrayVar(&k.directories, "from-dir", nil,
		"the store_dir `DIR` of an old server that was stopped, or NAME=DIR for each server of a cluster; they are not written to")
	cmd.PersistentFlags().StringVar(&k.account, "from-account", "", "the account `NAME` in --from-dir, if there are several")
	cmd.PersistentFlags().StringVar(&k.program, "nats-server", "nats-server", "the `PATH` of the nats-server that reads --from-dir")
	cmd.MarkFlagsMutuallyExclusive("from", "from-dir")
	register(cmd, "from", func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		return cli.ContextNames(), cobra.ShellCompDirectiveNoFileComp
	})
	cmd.AddCommand(k.checkCommand(), k.followCommand(), k.switchCommand(), k.backCommand(), k.finishCommand())
	return cmd
}

func (k *adoptCommand) checkCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "check [stream]...",
		Short: "Say what would be taken over, what would not, and how far it is",
		Long: `Looks at both servers and changes nothing. It lists the streams of the old server with what stands in the way of taking them
over, and shows how far a move is that has begun. What of the old server's configuration file cleat does not have is said by
"cleat server -t -c nats.conf".`,
		RunE: k.move(func(ctx context.Context, a *adoption) error { return a.check(ctx) }),
	}
}

func (k *adoptCommand) followCommand() *cobra.Command {
	var once bool
	cmd := &cobra.Command{
		Use:   "follow [stream]...",
		Short: "Copy streams, and keep the copies up to date",
		Long: `Copies streams to cleat and keeps the copies up to date until it is interrupted. It may be stopped and started again, also
on another machine: it goes on from what cleat has. Copies can be read, and take no writes.`,
		RunE: k.move(func(ctx context.Context, a *adoption) error { return a.follow(ctx, once) }),
	}
	cmd.Flags().BoolVar(&once, "once", false, "end when everything has been copied")
	k.addReplicas(cmd)
	return cmd
}

func (k *adoptCommand) switchCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "switch [stream]...",
		Short: "Have cleat take over from the old server",
		Long: `Brings the copies up to date and compares them, while clients still write to the old server. Then the old server refuses
writes (clients hear that nobody takes them), the rest is copied and compared, and cleat takes over. If it is interrupted, run it again,
or give the streams back to the old server with "cleat adopt back".`,
		RunE: k.move(func(ctx context.Context, a *adoption) error { return a.switchOver(ctx) }),
	}
	k.addReplicas(cmd)
	k.addForce(cmd)
	return cmd
}

func (k *adoptCommand) backCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "back [stream]...",
		Short: "Have the old server take over again",
		Long: `Gives streams back to the old server, with everything that was written to cleat since the switch, under the same sequences. The
times of those messages are those of the return. What durable consumers of streams with limits retention have acknowledged since then is
delivered to them again.`,
		PreRunE: k.needsServer,
		RunE:    k.move(func(ctx context.Context, a *adoption) error { return a.back(ctx) }),
	}
	k.addForce(cmd)
	return cmd
}

func (k *adoptCommand) finishCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "finish [stream]...",
		Short: "End the way back",
		Long:  `Has cleat forget where its streams came from. The old server keeps its copies, which take no writes: stop it when you like.`,
		RunE:  k.move(func(ctx context.Context, a *adoption) error { return a.finish(ctx) }),
	}
	k.addForce(cmd)
	return cmd
}

// needsServer refuses a directory, which is never written to.
func (k *adoptCommand) needsServer(*cobra.Command, []string) error {
	if len(k.directories) == 0 {
		return nil
	}
	e := cli.Usagef("a directory is only read")
	e.Hints = []string{"start nats-server on " + strings.Join(k.directories, ", ") + " and name it: --from URL"}
	return e
}

func (k *adoptCommand) addReplicas(cmd *cobra.Command) {
	cmd.Flags().IntVar(&k.replicas, "replicas", 0, "how many replicas streams get on cleat (default: as many as they had)")
}

func (k *adoptCommand) addForce(cmd *cobra.Command) {
	cmd.Flags().BoolVarP(&k.force, "force", "f", false, "act without confirmation")
}

// adoption is one run of an adopt command.
type adoption struct {
	*clientRun
	k        *adoptCommand
	old      *cli.Session
	oldSide  *adopt.Side
	newSide  *adopt.Side
	wanted   []string
	progress sync.Mutex // of what is printed while streams are moved
}

// move connects to both servers.
func (k *adoptCommand) move(do func(context.Context, *adoption) error) func(*cobra.Command, []string) error {
	return k.run(func(ctx context.Context, r *clientRun, args []string) error {
		from := k.from
		var stored *storedServers
		if len(k.directories) > 0 {
			var err error
			stored, err = startStored(ctx, k.program, k.directories, k.account)
			if err != nil {
				return err
			}
			defer stored.close()
			from = stored.url
		}
		if from == "" {
			e := cli.Usagef("which server is to be taken over from?")
			e.Hints = []string{"name it: --from nats://old:4222, or --from CONTEXT; or the store_dir of one that was stopped: --from-dir DIR"}
			return e
		}
		old, err := k.options.Elsewhere(from, k.creds).Connect(ctx, os.Stderr)
		if err != nil {
			return ofOldServer(err)
		}
		defer old.Close()
		if v := old.Conn.ConnectedServerVersion(); !adopt.Supported(v) {
			return &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("the old server is of version %s: streams can be taken over from 2.10 and later", v),
				Hints: []string{"upgrade it first, or move single buckets: cleat kv backup, cleat kv restore"}}
		}
		if old.Conn.ConnectedServerId() == r.Conn.ConnectedServerId() {
			return cli.Usagef("--from and --server are the same server, %s", r.Conn.ConnectedUrlRedacted())
		}
		a := &adoption{clientRun: r, k: k, old: old, wanted: args}
		a.oldSide = &adopt.Side{Conn: old.Conn, Prefix: kvclient.Client{Session: old}.APIPrefix(), Timeout: r.Timeout}
		a.newSide = &adopt.Side{Conn: r.Conn, Prefix: r.APIPrefix(), Timeout: r.Timeout}
		if stored != nil {
			if err := stored.settle(ctx, a.oldSide, args); err != nil {
				return err
			}
		}
		err = do(ctx, a)
		if known := old.Explain(err); known != err {
			return ofOldServer(known)
		}
		return err
	})
}

// ofOldServer gives an error of the connection to the old server its own advice: --user and the like are about cleat.
func ofOldServer(err error) error {
	var e *cli.Error
	if !errors.As(err, &e) {
		return err
	}
	hints := []string{"is the old server up, and is --from its URL, or the name of a context?"}
	if e.Code == cli.ExitAuth {
		hints = []string{"say who you are on the old server: --from nats://USER:PASSWORD@HOST:4222, --from-creds FILE, or --from CONTEXT"}
	}
	return &cli.Error{Code: e.Code, Err: fmt.Errorf("old server: %w", e.Err), Hints: hints}
}

// called is what people call a server: its name, or where it is if it has given itself one.
func called(s *cli.Session) string {
	if name := s.Conn.ConnectedServerName(); name != s.Conn.ConnectedServerId() {
		return name
	}
	return s.Conn.ConnectedUrlRedacted()
}

// moves are those of the streams that were named, or of all.
func (a *adoption) moves(ctx context.Context) (all []*adopt.Move, err error) {
	names, err := adopt.Choose(ctx, a.oldSide, a.wanted)
	if errors.Is(err, adopt.ErrNotFound) {
		return nil, &cli.Error{Code: cli.ExitNotFound, Err: err, Hints: []string{"list them: cleat adopt check " + a.k.source()}}
	}
	if errors.Is(err, nats.ErrNoResponders) {
		return nil, &cli.Error{Code: cli.ExitUnavailable, Err: fmt.Errorf("%s has no JetStream, and so no streams to take over", called(a.old)),
			Hints: []string{"is --from the right server, and its user of the right account?"}}
	}
	for _, name := range names {
		said := time.Now()
		all = append(all, &adopt.Move{From: a.oldSide, To: a.newSide, Name: name, Replicas: a.k.replicas, Origin: called(a.old), Progress: func(at, of uint64) {
			if time.Since(said) > 2*time.Second {
				said = time.Now()
				a.note("%s: copied up to %s of %s", name, cli.Comma(at), cli.Comma(of))
			}
		}})
	}
	return all, err
}

// adoptRecord is a stream in the answer of check, and in those of follow.
type adoptRecord struct {
	Stream    string   `json:"stream"`
	Phase     string   `json:"phase"`
	Messages  uint64   `json:"messages"`
	Bytes     uint64   `json:"bytes"`
	Consumers int      `json:"consumers"`
	LastSeq   uint64   `json:"last_seq"`
	CopiedSeq uint64   `json:"copied_seq"`
	Obstacle  string   `json:"obstacle"` // "" if it can be taken over
	Notes     []string `json:"notes"`
}

func (a *adoption) record(s *adopt.Status) adoptRecord {
	r := adoptRecord{Stream: s.Name, Phase: string(s.Phase), Notes: append([]string{}, s.Notes(a.old.Conn.ConnectedServerVersion())...)}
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

func (a *adoption) check(ctx context.Context) error {
	moves, err := a.moves(ctx)
	if err != nil {
		return err
	}
	statuses, err := a.statuses(ctx, moves)
	if err != nil {
		return err
	}
	records := make([]adoptRecord, 0, len(moves))
	stopped := 0
	for _, s := range statuses {
		r := a.record(s)
		if r.Obstacle != "" {
			stopped++
		}
		records = append(records, r)
	}
	if a.out.Structured() {
		return a.out.List(records)
	}
	t := a.style.NewTable("Streams of "+called(a.old), "Stream", "Phase", "Messages", "Size", "Consumers", "Last Sequence", "Copied")
	for _, r := range records {
		t.AppendRow([]any{r.Stream, r.Phase, cli.Comma(r.Messages), cli.Bytes(r.Bytes), r.Consumers, cli.Comma(r.LastSeq), cli.Comma(r.CopiedSeq)})
	}
	cli.Render(a.out, t)
	for _, r := range records {
		if r.Obstacle != "" {
			a.out.Printf("%s cannot be taken over: %s\n", r.Stream, r.Obstacle)
		}
		for _, n := range r.Notes {
			a.out.Printf("%s: %s\n", r.Stream, n)
		}
	}
	a.out.Printf("%d of %d streams can be taken over. What of its configuration file cleat does not have: cleat server -t -c nats.conf\n",
		len(records)-stopped, len(records))
	return nil
}

// atOnce is how many streams are moved at a time.
const atOnce = 4

// statuses looks at all streams, in their order.
func (a *adoption) statuses(ctx context.Context, moves []*adopt.Move) ([]*adopt.Status, error) {
	all := make(map[*adopt.Move]*adopt.Status)
	err := a.each(ctx, moves, func(ctx context.Context, m *adopt.Move) error {
		s, err := m.Status(ctx)
		a.progress.Lock()
		defer a.progress.Unlock()
		all[m] = s
		return err
	})
	if err != nil {
		return nil, err
	}
	ordered := make([]*adopt.Status, len(moves))
	for i, m := range moves {
		ordered[i] = all[m]
	}
	return ordered, nil
}

// each does something for several streams at a time, and again where a server did not answer.
func (a *adoption) each(ctx context.Context, moves []*adopt.Move, do func(context.Context, *adopt.Move) error) error {
	places := make(chan bool, atOnce)
	errs := make([]error, len(moves))
	var group sync.WaitGroup
	for i, m := range moves {
		places <- true
		group.Go(func() {
			defer func() { <-places }()
			if err := a.persist(ctx, func(ctx context.Context) error { return do(ctx, m) }); err != nil {
				errs[i] = fmt.Errorf("%s: %w", m.Name, err)
			}
		})
	}
	group.Wait()
	return errors.Join(errs...)
}

// triesMax is how often a step is tried with servers that do not answer: they may be away for a minute or more each time.
const triesMax = 15

// persist does something again as long as a server does not answer. Every step of a move can be repeated.
func (a *adoption) persist(ctx context.Context, do func(context.Context) error) error {
	for try := 1; ; try++ {
		err := a.whileConnected(ctx, do)
		if known := a.old.Explain(err); known != err {
			return ofOldServer(known)
		}
		if adopt.WantsCluster(err) {
			return &cli.Error{Code: cli.ExitConflict, Err: err, Hints: []string{"one server keeps one replica of each stream: --replicas 1"}}
		}
		err = a.Explain(err)
		if err == nil || cli.ExitCode(err) != cli.ExitUnavailable && !adopt.Temporary(err) || ctx.Err() != nil || try == triesMax {
			return err
		}
		a.note("%v; trying again", err)
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// whileConnected does something until it is done or a connection is lost: answers that were on their way do not come any more.
func (a *adoption) whileConnected(ctx context.Context, do func(context.Context) error) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	for name, s := range map[string]*cli.Session{"new side": a.Session, "old side": a.old} {
		lost := s.Conn.StatusChanged(nats.RECONNECTING, nats.CLOSED)
		defer s.Conn.RemoveStatusListener(lost) // That closes it.
		go func() {
			if _, ok := <-lost; ok {
				stop(fmt.Errorf("%s: %w", name, nats.ErrDisconnected))
			}
		}()
	}
	err := do(ctx)
	if cause := context.Cause(ctx); err != nil && cause != nil {
		return cause
	}
	return err
}

// note tells people on standard error what happens.
func (a *adoption) note(format string, args ...any) {
	a.progress.Lock()
	defer a.progress.Unlock()
	fmt.Fprintf(os.Stderr, format+"\n", args...)
}

// followEvery is how long a copy may lag while nothing is wrong.
const followEvery = 250 * time.Millisecond

func (a *adoption) follow(ctx context.Context, once bool) error {
	told := make(map[string]bool)
	for stream := a.out.Stream(reflect.TypeFor[adoptRecord]()); ; {
		moves, err := a.moves(ctx) // Streams may have been added.
		if err == nil {
			err = a.each(ctx, moves, func(ctx context.Context, m *adopt.Move) error { return a.followOne(ctx, m, stream, told) })
		}
		if err != nil && (once || cli.ExitCode(err) != cli.ExitUnavailable) {
			return err
		}
		if once {
			return nil
		}
		select {
		case <-time.After(followEvery):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (a *adoption) followOne(ctx context.Context, m *adopt.Move, stream *cli.Stream, told map[string]bool) error {
	s, err := m.Status(ctx)
	if err != nil {
		return err
	}
	tell := func(s *adopt.Status, format string, args ...any) error {
		a.progress.Lock()
		defer a.progress.Unlock()
		if told[m.Name] {
			return nil
		}
		told[m.Name] = true
		if a.out.Structured() {
			return stream.Write(a.record(s))
		}
		a.out.Printf(format+"\n", args...)
		return a.out.Flush()
	}
	if err := s.Obstacle(); err != nil {
		return tell(s, "%s is left out: %v", m.Name, err)
	}
	if s.IsMirror() {
		return tell(s, "%s is a mirror: it is recreated at the switch", m.Name)
	}
	if s.Phase != adopt.New && s.Phase != adopt.Following && s.Phase != adopt.Fenced {
		return tell(s, "%s has nothing to follow: %s", m.Name, s.Phase)
	}
	begun := time.Now()
	last, err := m.CatchUp(ctx, s)
	if err != nil {
		return err
	}
	if s, err = m.Status(ctx); err != nil {
		return err
	}
	return tell(s, "%s is copied: %s messages up to sequence %s, in %s", m.Name, cli.Comma(s.New.Msgs), cli.Comma(last), cli.Age(time.Since(begun)))
}

// switchRecord is a stream that has changed sides.
type switchRecord struct {
	Stream    string  `json:"stream"`
	Messages  uint64  `json:"messages"`
	LastSeq   uint64  `json:"last_seq"`
	Compared  uint64  `json:"compared"`
	Consumers int     `json:"consumers"`
	Paused    float64 `json:"paused"` // seconds in which nobody took writes
}

func recordOf(r *adopt.Result) switchRecord {
	return switchRecord{r.Name, r.Messages, r.Last, r.Compared, r.Consumers, r.Paused.Seconds()}
}

func (a *adoption) switchOver(ctx context.Context) error {
	moves, err := a.moves(ctx)
	if err != nil {
		return err
	}
	statuses, err := a.statuses(ctx, moves)
	if err != nil {
		return err
	}
	for _, s := range statuses {
		if err := s.Obstacle(); err != nil {
			return &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("%s cannot be taken over: %w", s.Name, err),
				Hints: []string{"name the streams that are to go: cleat adopt switch " + a.k.source() + " STREAM..."}}
		}
	}
	question := fmt.Sprintf("Have %s take over %d streams from %s? Clients of the old server cannot write from then on.",
		called(a.Session), len(moves), called(a.old))
	if err := a.confirm(ctx, a.k.force, question, ""); err != nil {
		return err
	}
	prepared := make(map[*adopt.Move]*adopt.Prepared)
	err = a.each(ctx, moves, func(ctx context.Context, m *adopt.Move) error {
		p, err := m.Prepare(ctx)
		a.progress.Lock()
		defer a.progress.Unlock()
		prepared[m] = p
		return err
	})
	if err != nil {
		return fmt.Errorf("%w; nothing was switched", err)
	}
	records, err := a.results(ctx, moves, func(ctx context.Context, m *adopt.Move) (*adopt.Result, error) { return m.Take(ctx, prepared[m]) })
	if err != nil {
		hint := "do not move the clients yet: run this again"
		if len(a.k.directories) == 0 {
			hint += ", or open the old server again: cleat adopt back " + a.k.source()
		}
		return &cli.Error{Code: max(cli.ExitGeneral, cli.ExitCode(err)), Err: fmt.Errorf("%d of %d streams were switched: %w", len(records), len(moves), err),
			Hints: []string{hint}}
	}
	back := "The way back is open until: cleat adopt finish " + a.k.source()
	if len(a.k.directories) > 0 {
		back += "\nIt begins with nats-server on " + strings.Join(a.k.directories, ", ") + " again, as it was: cleat adopt back --from URL"
	}
	return a.show(records, "Both sides are equal. Move the clients now, to "+a.Conn.ConnectedUrlRedacted()+"\n"+back)
}

// results does something that moves streams and gathers what came of it.
func (a *adoption) results(ctx context.Context, moves []*adopt.Move, do func(context.Context, *adopt.Move) (*adopt.Result, error)) (records []switchRecord, err error) {
	err = a.each(ctx, moves, func(ctx context.Context, m *adopt.Move) error {
		r, err := do(ctx, m)
		if err != nil || r == nil {
			return err
		}
		a.progress.Lock()
		defer a.progress.Unlock()
		records = append(records, recordOf(r))
		return nil
	})
	return records, err
}

func (a *adoption) show(records []switchRecord, then string) error {
	if a.out.Structured() {
		return a.out.List(records)
	}
	slices.SortFunc(records, func(a, b switchRecord) int { return strings.Compare(a.Stream, b.Stream) })
	t := a.style.NewTable("Streams", "Stream", "Messages", "Last Sequence", "Compared", "Consumers", "Without Writes")
	for _, r := range records {
		t.AppendRow([]any{r.Stream, cli.Comma(r.Messages), cli.Comma(r.LastSeq), cli.Comma(r.Compared), r.Consumers,
			cli.Age(time.Duration(r.Paused * float64(time.Second)))})
	}
	cli.Render(a.out, t)
	a.out.Printf("%s\n", then)
	return nil
}

// missing says which streams cannot go back since the old server does not have them any more.
func (a *adoption) missing(ctx context.Context) error {
	names, err := adopt.Missing(ctx, a.oldSide, a.newSide, a.wanted)
	if err != nil || len(names) == 0 {
		return err
	}
	return &cli.Error{
		Code: cli.ExitNotFound,
		Err:  fmt.Errorf("nothing was given back: cleat has taken over %s, and %s has no stream of that name any more", strings.Join(names, ", "), called(a.old)),
		Hints: []string{
			"if that server was killed, its log says why, and the guide what to do then: Moving from nats-server, 3. Switch",
			"if it was deleted there, restore it from cleat: nats stream backup " + names[0] + " DIR, nats stream restore DIR",
			"to give back the others, name them: cleat adopt back " + a.k.source() + " STREAM...",
		},
	}
}

func (a *adoption) back(ctx context.Context) error {
	moves, err := a.moves(ctx)
	if err == nil || cli.ExitCode(err) == cli.ExitNotFound {
		if gone := a.persist(ctx, a.missing); gone != nil {
			return gone
		}
	}
	if err != nil {
		return err
	}
	statuses, err := a.statuses(ctx, moves)
	if err != nil {
		return err
	}
	var away, copies []*adopt.Move
	for i, s := range statuses {
		if s.Phase == adopt.Switched || s.Phase == adopt.Fenced {
			if s.Copies() {
				copies = append(copies, moves[i])
			} else {
				away = append(away, moves[i])
			}
		} else if len(a.wanted) > 0 {
			return &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("%s has nothing to give back: it is %s", s.Name, s.Phase)}
		}
	}
	count := len(away) + len(copies)
	if count == 0 {
		return &cli.Error{Code: cli.ExitConflict, Err: errors.New("no stream of the old server was taken over, or the way back has ended")}
	}
	question := fmt.Sprintf("Give %d streams back to %s? Clients of cleat cannot write to them from then on.", count, called(a.old))
	if err := a.confirm(ctx, a.k.force, question, ""); err != nil {
		return err
	}
	give := func(ctx context.Context, m *adopt.Move) (*adopt.Result, error) { return m.Return(ctx) }
	records, err := a.results(ctx, away, give)
	followers, failed := a.results(ctx, copies, give) // Behind what they copy.
	records, err = append(records, followers...), errors.Join(err, failed)
	if err != nil {
		return &cli.Error{Code: max(cli.ExitGeneral, cli.ExitCode(err)), Err: fmt.Errorf("%d of %d streams went back: %w", len(records), count, err),
			Hints: []string{"run this again"}}
	}
	return a.show(records, "Both sides are equal. Move the clients now, to "+a.old.Conn.ConnectedUrlRedacted()+
		"\nThe copies in cleat take no writes; delete them before you adopt the streams again")
}

func (a *adoption) finish(ctx context.Context) error {
	moves, err := a.moves(ctx)
	if err != nil {
		return err
	}
	statuses, err := a.statuses(ctx, moves)
	if err != nil {
		return err
	}
	names := []string{}
	var taken []*adopt.Move
	for i, s := range statuses {
		if s.Phase == adopt.Switched {
			names, taken = append(names, s.Name), append(taken, moves[i])
		}
	}
	question := fmt.Sprintf("End the way back of %d streams to %s?", len(names), called(a.old))
	if err := a.confirm(ctx, a.k.force, question, ""); err != nil {
		return err
	}
	if err := a.each(ctx, taken, func(ctx context.Context, m *adopt.Move) error { return m.Finish(ctx) }); err != nil {
		return err
	}
	if a.out.Structured() {
		return a.out.Object(struct {
			Finished []string `json:"finished"`
		}{names})
	}
	a.out.Printf("%d streams belong to cleat. The old server can be stopped\n", len(names))
	return nil
}
