package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
)

// txnStep is one line of a transaction.
type txnStep struct {
	line     int
	op       string
	key      string
	value    []byte
	revision *uint64 // that the key has to be at; nil: any
}

// txnRecord is what -o json tells of a transaction.
type txnRecord struct {
	Bucket   string `json:"bucket"`
	Revision uint64 `json:"revision"` // of the last change
	Changes  uint64 `json:"changes"`
}

func newTxnCommand(k *kvCommand) *cobra.Command {
	return &cobra.Command{
		Use:   "txn <bucket> [file]",
		Short: "Changes several keys at once: all of them or none",
		Long: `Changes several keys at once: all of them or none.

The file, or standard input, has one change a line:

  put KEY VALUE              stores a value
  create KEY VALUE           stores it if there is no such key
  update KEY REVISION VALUE  stores it if the key is at this revision
  del KEY [REVISION]         deletes a key, if it is at this revision
  purge KEY                  deletes a key and its history

A value goes to the end of the line; one in double quotes is read as JSON text: "two\nlines". Empty lines, and those that begin with #, do not
count. A transaction has 1,000 changes at most. If a key is not as a line says, nothing is changed. Nobody ever sees a part of the changes.`,
		Example:           "  printf 'update from 7 60\\nupdate to 9 140\\n' | cleat kv txn ACCOUNTS",
		Args:              cli.Args("<bucket> [file]"),
		ValidArgsFunction: k.completeBucket,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			steps, err := readSteps(ctx, argument(args, 1))
			if err != nil {
				return err
			}
			return transact(ctx, r, args[0], steps)
		}),
	}
}

func readSteps(ctx context.Context, file *string) ([]txnStep, error) {
	var text []byte
	var err error
	if file != nil && *file != "-" {
		text, err = os.ReadFile(*file)
	} else {
		text, err = cli.ReadAll(ctx, os.Stdin)
	}
	if err != nil {
		return nil, err
	}
	steps, err := parseSteps(strings.NewReader(string(text)))
	if err == nil && len(steps) == 0 {
		err = cli.Usagef("there is no change in it: write lines like: put KEY VALUE")
	}
	return steps, err
}

// parseSteps reads the lines of a transaction.
func parseSteps(in io.Reader) (steps []txnStep, err error) {
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 64<<20)
	changed := make(map[string]int) // the first line that changes a key
	for n := 1; lines.Scan(); n++ {
		text := lines.Text()
		if n == 1 {
			text = strings.TrimPrefix(text, "\ufeff") // Editors on Windows begin a file with it.
			if strings.HasPrefix(text, "\xff\xfe") || strings.HasPrefix(text, "\xfe\xff") {
				return nil, cli.Usagef("the transaction is in UTF-16: save it as UTF-8")
			}
		}
		if strings.Contains(text, "\r") {
			return nil, cli.Usagef(`line %d has a carriage return in it: end lines with LF or CRLF, and write "\r" in a value`, n)
		}
		if op, _ := cutWord(text); op == "" || op[0] == '#' {
			continue
		}
		s, err := parseStep(text)
		if err != nil {
			return nil, cli.Usagef("line %d: %v", n, err)
		}
		s.line = n
		first, again := changed[s.key]
		if !again {
			changed[s.key] = n
		} else if s.revision != nil || s.op == "create" {
			return nil, cli.Usagef("line %d: line %d changes key %s already: after that only put, del and purge without a revision can follow", n, first, s.key)
		}
		steps = append(steps, s)
	}
	return steps, lines.Err()
}

// cutWord is the first word of a text, and what comes after the space or tab behind it.
func cutWord(text string) (word, rest string) {
	text = strings.TrimLeft(text, " \t")
	if i := strings.IndexAny(text, " \t"); i >= 0 {
		return text[:i], text[i+1:]
	}
	return text, ""
}

func parseStep(text string) (s txnStep, err error) {
	var rest string
	s.op, rest = cutWord(text)
	switch s.op {
	case "put", "create", "update", "del", "delete", "purge":
	default:
		return s, fmt.Errorf("%q is none of put, create, update, del, purge", s.op)
	}
	if s.key, rest = cutWord(rest); !kv.ValidKey(s.key) {
		return s, fmt.Errorf("%q can not be a key: use letters, digits, - / _ = and single dots between them", s.key)
	}
	removes := s.op != "put" && s.op != "create" && s.op != "update"
	if s.op == "update" || removes && s.op != "purge" {
		var revision string
		if revision, rest = cutWord(rest); revision != "" || !removes {
			n, err := strconv.ParseUint(revision, 10, 64)
			if err != nil {
				return s, fmt.Errorf("%q is no revision: write %s", revision, map[bool]string{true: "del KEY REVISION", false: "update KEY REVISION VALUE"}[removes])
			}
			s.revision = &n
		}
	}
	if removes {
		if rest = strings.TrimSpace(rest); rest != "" {
			return s, fmt.Errorf("%q is too much", rest)
		}
		return s, nil
	}
	s.value = []byte(rest)
	if strings.HasPrefix(rest, `"`) {
		var text string
		if err := json.Unmarshal(s.value, &text); err != nil {
			return s, fmt.Errorf("%s begins with a quote, and is no JSON text: %w", rest, err)
		}
		s.value = []byte(text)
	}
	return s, nil
}

// transact has the bucket store all changes as one atomic batch.
func transact(ctx context.Context, r *clientRun, bucket string, steps []txnStep) error {
	store, err := r.JS.KeyValue(ctx, bucket)
	if err != nil {
		return kvclient.Explain(err, bucket, "")
	}
	origin, err := allowTransactions(ctx, r, bucket)
	if err != nil {
		return kvclient.Explain(err, bucket, "")
	}
	if origin != "" { // As put does, too.
		return transact(ctx, r, origin, steps)
	}
	for i := range steps {
		if s := &steps[i]; s.op == "create" { // A key that was deleted is new, too: its marker is what has to be there still.
			revision := uint64(0)
			if e, err := newest(ctx, store, s.key); err != nil {
				return kvclient.Explain(err, bucket, s.key)
			} else if e != nil && e.Operation() != jetstream.KeyValuePut {
				revision = e.Revision()
			}
			s.revision = &revision
		}
	}
	ack, err := sendBatch(ctx, r, bucket, steps)
	switch {
	case cli.IsWrongSequence(err):
		return explainTransaction(ctx, store, steps, err)
	case tooLarge(err):
		longest := slices.MaxFunc(steps, func(a, b txnStep) int { return len(a.value) - len(b.value) })
		return &cli.Error{Code: cli.ExitCode(err), Err: fmt.Errorf("nothing was changed: %w", err), Hints: []string{
			fmt.Sprintf("line %d: key %s has the largest value, of %s; some 150 more are for the transaction", longest.line, longest.key, cli.Plural(len(longest.value), "byte")),
			"see what the bucket allows: cleat kv info " + bucket}}
	case err != nil:
		return kvclient.Explain(err, bucket, "")
	}
	if r.out.Structured() {
		return r.out.Object(ack)
	}
	r.out.Printf("%d changes, revision %d\n", ack.Changes, ack.Revision)
	return nil
}

// newest is the newest entry of a key, a delete marker too; nil if there is none.
func newest(ctx context.Context, store jetstream.KeyValue, key string) (jetstream.KeyValueEntry, error) {
	all, err := store.History(ctx, key)
	if errors.Is(err, jetstream.ErrKeyNotFound) || err == nil && len(all) == 0 {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return all[len(all)-1], nil
}

// tooLarge reports whether a change is larger than the bucket or the server allows.
func tooLarge(err error) bool {
	var api *jetstream.APIError
	return errors.Is(err, nats.ErrMaxPayload) || errors.As(err, &api) && api.ErrorCode == 10054
}

// allowTransactions makes the bucket take atomic batches, if it does not yet. Of a mirror it returns the bucket that has to take them.
func allowTransactions(ctx context.Context, r *clientRun, bucket string) (origin string, err error) {
	s, err := r.JS.Stream(ctx, kv.StreamName(bucket))
	if err != nil {
		return "", err
	}
	cfg := s.CachedInfo().Config
	if m := cfg.Mirror; m != nil {
		origin, ok := kv.BucketName(m.Name)
		if m.External != nil || !ok {
			return "", &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("bucket %s is a copy of stream %s, which is elsewhere", bucket, m.Name),
				Hints: []string{"change the original: --js-domain DOMAIN, or another --context"}}
		}
		return origin, nil
	}
	if cfg.AllowAtomicPublish {
		return "", nil
	}
	cfg.AllowAtomicPublish = true
	_, err = r.JS.UpdateStream(ctx, cfg)
	if err = r.Explain(err); cli.ExitCode(err) == cli.ExitAuth {
		return "", &cli.Error{Code: cli.ExitAuth, Err: fmt.Errorf("bucket %s takes no transactions yet, and you may not change that: %w", bucket, err),
			Hints: []string{"once somebody who may change the bucket has made a transaction on it, you can, too"}}
	}
	return "", err
}

// sendBatch publishes the members of an atomic batch; the last one is answered.
func sendBatch(ctx context.Context, r *clientRun, bucket string, steps []txnStep) (*txnRecord, error) {
	id, subject := nuid.Next(), kv.Subject(bucket, "")
	if o := r.JS.Options(); o.Domain != "" || o.APIPrefix != "" && o.APIPrefix != jetstream.DefaultAPIPrefix {
		subject = strings.TrimSuffix(o.APIPrefix, ".") + "." + subject
	}
	for i, s := range steps {
		m := nats.NewMsg(subject + s.key)
		m.Data = s.value
		m.Header.Set("Nats-Batch-Id", id)
		m.Header.Set("Nats-Batch-Sequence", strconv.Itoa(i+1))
		if s.revision != nil {
			m.Header.Set("Nats-Expected-Last-Subject-Sequence", strconv.FormatUint(*s.revision, 10))
		}
		switch s.op {
		case "del", "delete":
			kv.Delete.SetHeaders(m.Header.Set)
		case "purge":
			kv.Purge.SetHeaders(m.Header.Set)
		}
		if i < len(steps)-1 {
			if err := r.Conn.PublishMsg(m); err != nil {
				return nil, err
			}
			continue
		}
		m.Header.Set("Nats-Batch-Commit", "1")
		wait, cancel := context.WithTimeout(ctx, r.Timeout)
		defer cancel()
		answer, err := r.Conn.RequestMsgWithContext(wait, m)
		if err != nil {
			return nil, err
		}
		var ack struct {
			Seq   uint64 `json:"seq"`
			Count uint64 `json:"count"`
		}
		if err := kvclient.DecodeReply(answer.Data, &ack); err != nil {
			return nil, err
		}
		return &txnRecord{bucket, ack.Seq, ack.Count}, nil
	}
	return nil, nil
}

// explainTransaction finds out which lines were wrong about their keys.
func explainTransaction(ctx context.Context, store jetstream.KeyValue, steps []txnStep, cause error) error {
	e := &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("nothing was changed: %w", cause)}
	for _, s := range steps {
		if s.revision == nil {
			continue
		}
		now, err := newest(ctx, store, s.key)
		switch {
		case err != nil:
		case now == nil && *s.revision != 0:
			e.Hints = append(e.Hints, fmt.Sprintf("line %d: there is no key %s", s.line, s.key))
		case now != nil && now.Revision() != *s.revision && s.op == "create":
			e.Hints = append(e.Hints, fmt.Sprintf("line %d: key %s exists, at revision %d", s.line, s.key, now.Revision()))
		case now != nil && now.Revision() != *s.revision:
			e.Hints = append(e.Hints, fmt.Sprintf("line %d: key %s is at revision %d, not %d", s.line, s.key, now.Revision(), *s.revision))
		}
	}
	return e
}
