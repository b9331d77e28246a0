package kvclient

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/natskv/lock"
)

// Explain adds the bucket, the key and advice to an error. It keeps the client library's wording, which scripts match.
func Explain(err error, bucket, key string) error {
	advise := func(code int, text string, hints ...string) error {
		return &cli.Error{Code: code, Err: errors.New(text), Hints: hints}
	}
	name := bucket + " > " + key
	var own *cli.Error
	var kind *natskv.Kind
	switch {
	case err == nil, errors.As(err, &own):
		return err
	case errors.As(err, &kind):
		return &cli.Error{Code: cli.ExitCode(err), Err: err, Hints: kindHints[kind]}
	case errors.Is(err, jetstream.ErrBucketNotFound), errors.Is(err, jetstream.ErrStreamNotFound):
		return &cli.Error{Code: cli.ExitNotFound, Err: missingBucket(bucket), Hints: []string{"create it: cleat kv add " + bucket, listBucketsHint}}
	case errors.Is(err, jetstream.ErrBadBucket):
		return advise(cli.ExitGeneral, "bucket not valid key-value store: "+bucket,
			"stream KV_"+bucket+" exists but was not created as a bucket")
	case errors.Is(err, jetstream.ErrInvalidBucketName):
		return advise(cli.ExitUsage, fmt.Sprintf("invalid bucket name: %q", bucket),
			"use letters, digits, - and _")
	case errors.Is(err, jetstream.ErrInvalidKey) && kv.WildcardInToken(key):
		return advise(cli.ExitUsage, fmt.Sprintf("invalid key: %q", key), kv.WildcardAdvice,
			"to filter keys from Consul or etcd, import them with --slashes-to-dots")
	case errors.Is(err, jetstream.ErrInvalidKey) && strings.HasSuffix(key, ".") && kv.ValidPattern(key+">"):
		return advise(cli.ExitUsage, fmt.Sprintf("invalid key: %q", key),
			"a key cannot end with a dot; the filter for the keys below it is "+cli.Words(key+">"))
	case errors.Is(err, jetstream.ErrInvalidKey):
		return advise(cli.ExitUsage, fmt.Sprintf("invalid key: %q", key),
			"use letters, digits, - / _ = and single dots between them", "to turn any text into a key: cleat kv key -- "+cli.Words(key))
	case errors.Is(err, jetstream.ErrKeyNotFound), errors.Is(err, jetstream.ErrKeyDeleted):
		return advise(cli.ExitNotFound, "key not found: "+name,
			"list keys: cleat kv ls "+bucket, "check whether it was deleted: cleat kv history "+cli.Words(bucket, key))
	case natskv.WrongRevision(err):
		return conflict(err, bucket, key)
	case errors.Is(err, jetstream.ErrJetStreamNotEnabledForAccount):
		return advise(cli.ExitAuth, err.Error(),
			"connect as a user of another account, or enable JetStream for this one in the server's configuration")
	case errors.Is(err, jetstream.ErrJetStreamNotEnabled), errors.Is(err, jetstream.ErrNoStreamResponse):
		return &cli.Error{Code: cli.ExitUnavailable, Err: err,
			Hints: []string{"JetStream is disabled on the server (nats-server needs -js), or the bucket has no leader"}}
	case errors.Is(err, nats.ErrMaxPayload):
		return advise(cli.ExitGeneral, err.Error(), "the server's max_payload limits the size of a value")
	case cli.ExitCode(err) == cli.ExitUnavailable && !natskv.IsAPIError(err):
		hint := "to wait longer, pass --timeout 30s"
		if !natskv.FromRead(err) {
			hint = "the outcome of a write is unknown; " + hint
		}
		return &cli.Error{Code: cli.ExitUnavailable, Err: fmt.Errorf("no reply: %w", err), Hints: []string{hint}}
	}
	var api *jetstream.APIError
	if errors.As(err, &api) && api.ErrorCode == 10002 && (strings.Contains(api.Description, auxiliaryCause) || strings.Contains(api.Description, watchersCause)) {
		return advise(cli.ExitCode(err), err.Error(), auxiliaryHint)
	}
	if errors.As(err, &api) && api.ErrorCode == 10005 && strings.Contains(api.Description, reservedCause) {
		if strings.Contains(api.Description, noRoomCause) {
			return advise(cli.ExitCode(err), err.Error(), noRoomHint)
		}
		if api.Description == noPeersText+reservedCause {
			return advise(cli.ExitCode(err), err.Error(), reservedHint)
		}
		return advise(cli.ExitCode(err), err.Error(), reservedHint, apiHints[api.ErrorCode])
	}
	if errors.As(err, &api) && apiHints[api.ErrorCode] != "" {
		return advise(cli.ExitCode(err), err.Error(), strings.ReplaceAll(apiHints[api.ErrorCode], "BUCKET", cli.Words(cmp.Or(bucket, "BUCKET"))))
	}
	return err
}

// kindHints maps the errors that the client core detects to advice.
var kindHints = map[*natskv.Kind][]string{
	natskv.ErrForeignOrigin: {"write to the origin instead: use --js-domain DOMAIN or another --context"},
	natskv.ErrAtomicDenied:  {"the first transaction by a user who may edit the bucket enables them for all users"},
	natskv.ErrCutOff: {"the request had no effect; if most servers are down, start them; to see which: cleat cluster status",
		"if the network is partitioned, name a server of the majority in --server"},
	lock.ErrMirror:       {"use the origin bucket, with --js-domain DOMAIN if it is in another domain"},
	lock.ErrKeyInUse:     {"delete it, or choose another name for the lock"},
	lock.ErrSlow:         {"use a longer --ttl"},
	lock.ErrExpired:      {"a longer --ttl survives longer outages"},
	lock.ErrWriteRefused: {"without a lease, each renewal is a write, so it must fit the bucket's limits and the account's storage quota"},
}

// The server returns error 10002 for a full storage quota, and also when an account has too many message ids or too large
// watcher configurations. These parts of the error's description identify the latter two causes.
const (
	auxiliaryCause = "too many message ids"
	watchersCause  = "the configurations of its watchers"
	auxiliaryHint  = "nothing was written; these records have their own allowance, and purging keys does not free it: " +
		"remove some as the error says, or raise the account's max_file or max_mem above 64 MiB and above its current value"
)

// Error 10005 lists the reasons why servers cannot take a bucket after noPeersText.
const (
	noPeersText   = "no suitable peers for placement"
	reservedCause = ", insufficient storage"
	noRoomCause   = reservedCause + " (no room for "
	noRoomHint    = "nothing was changed; free space on those servers, raise their max_file or max_mem, or add a server"
	reservedHint  = "a bucket's size limit reserves that much storage, even while it is empty: " +
		"lower --max-bucket-size of this bucket or of others, or raise max_file or max_mem"
)

const busyHint = "the server is overloaded or short of memory, and nothing was changed; try again"

// apiHints maps API error codes to advice. BUCKET stands for the bucket's name.
var apiHints = map[jetstream.ErrorCode]string{
	10002: "nothing was written; the account has reached its storage limit: purge keys, shrink a retention window (it keeps deleted values), or raise the limit",
	10005: "too few servers are available or have the placement tags: cleat cluster status",
	10008: "the bucket has no leader, and nothing was changed; try again, or see which servers are down: cleat cluster status",
	10023: "nothing was written; the server's disk is full, or max_file, max_mem or its memory limit is reached: purge keys, shrink a retention window, or add capacity",
	10028: reservedHint,
	10047: reservedHint,
	10054: "raise the bucket's value size limit: cleat kv edit BUCKET --max-value-size SIZE",
	10074: "this server is standalone: add BUCKET without --replicas, or connect to a cluster",
	10077: "the bucket is full, and even a delete needs room for its marker; raise the limit: cleat kv edit BUCKET --max-bucket-size SIZE",
	10130: "restore to another server, or permanently delete the existing bucket first: cleat kv del BUCKET",
	10165: "a TTL must be at least one second",
	10167: busyHint,
	10210: busyHint,
	10199: "make the transaction smaller, or store the keys individually: cleat kv import BUCKET FILE",
	10166: "enable per-key TTLs for this bucket: cleat kv edit BUCKET --marker-ttl 1s",
}

var sequenceRe = regexp.MustCompile(`wrong last sequence: (\d+)`)

// conflict explains a failed create or update. The server says which revision it found.
func conflict(err error, bucket, key string) error {
	text := "wrong last sequence"
	revision := "REVISION"
	if m := sequenceRe.FindStringSubmatch(err.Error()); m != nil {
		text, revision = m[0], m[1]
	}
	name := bucket + " > " + key
	if errors.Is(err, jetstream.ErrKeyRevisionMismatch) {
		return &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("%s: %s has changed", text, name),
			Hints: []string{fmt.Sprintf("show its current value: cleat kv get %s %s", bucket, key)}}
	}
	return &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("%s: key exists: %s", text, name), Hints: []string{
		fmt.Sprintf("overwrite it: cleat kv put %s %s VALUE", bucket, key),
		fmt.Sprintf("overwrite only the current revision: cleat kv update %s %s VALUE %s", bucket, key, revision)}}
}

// ExplainRevision is Explain for a read of one revision.
func ExplainRevision(err error, bucket, key string, revision uint64) error {
	if errors.Is(err, jetstream.ErrKeyNotFound) || errors.Is(err, jetstream.ErrKeyDeleted) {
		return &cli.Error{Code: cli.ExitNotFound,
			Err:   fmt.Errorf("key not found: %s > %s at revision %d", bucket, key, revision),
			Hints: []string{"list its revisions: cleat kv history " + cli.Words(bucket, key)}}
	}
	return Explain(err, bucket, key)
}
