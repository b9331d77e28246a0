package cli

import (
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// This file answers the commands and flags that users of other tools guess. They get a hint and not an alias, because
// the behavior would differ from the one that they know.

// natsCommands are those of the nats tool that people look for here.
var natsCommands = []string{"account", "bench", "con", "consumer", "context", "ctx", "events", "object", "pub", "rep", "reply", "req", "request",
	"rtt", "s", "schema", "service", "str", "stream", "sub", "top", "traffic"}

// taskHint answers the words that name a task for which cleat has a flag or another command.
type taskHint struct {
	words  []string
	groups []string // the commands after which the words have this meaning
	hints  []string
}

var rootAndKV, everyGroup = []string{"cleat", "kv"}, []string{"cleat", "kv", "cluster"}

// HealthHints answer the guesses at a command that shows whether the servers work.
var HealthHints = []string{"check the health of the servers: cleat cluster check", "list them: cleat cluster status"}

var taskHints = []taskHint{
	{[]string{"undo"}, rootAndKV, []string{"find the revision of the mistake: cleat kv log BUCKET KEY",
		"undo it and the key's later changes: cleat kv rollback BUCKET KEY --before REVISION", "without the key, that rolls back the whole bucket",
		"in a bucket with --history instead of --retain, restore an earlier value: cleat kv revert BUCKET KEY REVISION"}},
	{[]string{"cp", "copy"}, rootAndKV, []string{"copy a value: cleat kv get BUCKET KEY --raw >FILE && cleat kv put BUCKET OTHER --file FILE",
		"copy a bucket's keys: cleat kv export BUCKET --file keys.yaml && cleat kv import OTHER keys.yaml"}},
	{[]string{"dump"}, rootAndKV, []string{"print the keys and their values: cleat kv export BUCKET",
		"back up all buckets, with their history: cleat backup create DIRECTORY"}},
	{[]string{"ui", "console", "web", "dashboard"}, rootAndKV, []string{
		"each server has the web console on its monitoring port, by default at http://127.0.0.1:8222/console/"}},
	{[]string{"ping", "health", "healthz"}, everyGroup, HealthHints},
	{[]string{"unlock"}, rootAndKV, []string{"take a lock from its holder: cleat kv del BUCKET KEY",
		"free the lock of a dead holder immediately: cleat lock BUCKET KEY --release TOKEN"}},
	{[]string{"user", "users"}, rootAndKV, []string{"add a user to a generated cluster: cleat init DIRECTORY --add-user NAME --grant ACTIONS:BUCKET"}},
	{[]string{"member", "members", "endpoint", "nodes"}, everyGroup, []string{"list the servers: cleat cluster status", "check their health: cleat cluster check"}},
	{[]string{"snapshot", "save", "bgsave"}, everyGroup, []string{"back up all buckets: cleat backup create DIRECTORY", "restore them: cleat backup restore DIRECTORY"}},
	{[]string{"ttl", "pttl"}, rootAndKV, []string{"show the time until a key expires: cleat kv ttl BUCKET KEY"}},
	{[]string{"expire", "pexpire"}, rootAndKV, []string{"give a key a TTL, in a bucket with --marker-ttl: cleat kv touch BUCKET KEY --ttl 1m"}},
	{[]string{"setex", "psetex"}, rootAndKV, []string{"write a key that expires, in a bucket with --marker-ttl: cleat kv put BUCKET KEY VALUE --ttl 1m"}},
	{[]string{"incr", "incrby", "increment"}, rootAndKV, []string{"add to the number in a key: cleat kv incr BUCKET KEY 5"}},
	{[]string{"decr", "decrby", "decrement"}, rootAndKV, []string{"subtract from the number in a key: cleat kv incr BUCKET KEY -1"}},
}

// bucketFirst are the guesses that people type with a bucket and a key. The others may have the arguments of another tool.
var bucketFirst = []string{"undo", "dump"}

// hintsForTask returns the hints for the unknown command args[0] in a group, or nil if it has none.
func hintsForTask(group *cobra.Command, args []string) []string {
	for _, t := range taskHints {
		if !slices.Contains(t.words, strings.ToLower(args[0])) || !slices.Contains(t.groups, group.Name()) {
			continue
		}
		hints := slices.Clone(t.hints)
		if slices.Contains(bucketFirst, t.words[0]) {
			names := typedNames(args[1:])
			for i, hint := range hints {
				hints[i] = names.Replace(hint)
			}
		}
		return hints
	}
	return nil
}

// typedNames replaces the placeholders BUCKET and KEY by the first two arguments, so that a hint can be pasted.
func typedNames(args []string) *strings.Replacer {
	var pairs []string
	for i, placeholder := range []string{" BUCKET", " KEY"} {
		if i < len(args) {
			pairs = append(pairs, placeholder, " "+oneLine(Words(args[i])))
		}
	}
	return strings.NewReplacer(pairs...)
}

// filterCommands names the command that does the work of another for all keys of a filter.
var filterCommands = map[string]string{"get": "export", "export": "export", "ls": "ls", "tree": "tree", "watch": "watch", "del": "del", "log": "log"}

// hintForFlag returns the hint for a flag that a command lacks, or "".
func hintForFlag(cmd *cobra.Command, err error) string {
	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok {
		return ""
	}
	has := func(name string) bool { return cmd.Flags().Lookup(name) != nil }
	// pflag reads a long flag with one dash, as consul has them, as a list of short ones.
	name := unknown.GetSpecifiedName()
	if short := unknown.GetSpecifiedShortnames(); short != "" {
		name, _, _ = strings.Cut(short, "=")
	}
	switch name {
	case "prefix", "recurse", "recursive":
		if with := filterCommands[cmd.Name()]; with != "" && cmd.Parent().Name() == "kv" {
			return "select the keys below a prefix with a filter: cleat kv " + with + " BUCKET 'PREFIX.>' (a prefix must end at a dot, not a slash)"
		}
	case "json", "yaml", "csv":
		if has("output") {
			return "choose the output format with -o " + name
		}
		if !cmd.HasParent() { // The flag precedes the command's name, and some commands have no -o.
			return "most commands choose the output format with -o " + name
		}
	case "rev":
		for _, flag := range []string{"revision", "before", "at"} {
			if has(flag) {
				return "did you mean --" + flag + "?"
			}
		}
	case "retention":
		if has("retain") {
			return "to keep earlier values for a time, use --retain 24h; a retention policy is a setting of the bucket's stream, " +
				"and interest drops every value that no consumer awaits: nats stream edit KV_BUCKET --retention interest"
		}
	case "discard":
		if has("max-bucket-size") {
			return "a full bucket refuses writes; to drop its oldest revisions instead, even current values, " +
				"change the policy of its stream: nats stream edit KV_BUCKET --discard old"
		}
	case "endpoint", "endpoints", "http-addr":
		if has("server") {
			return "name the servers with --server nats://HOST:4222,nats://HOST:4222, or in $NATS_URL"
		}
	}
	return ""
}
