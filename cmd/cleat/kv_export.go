package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/export"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/sys/wholefile"
)

type exportOptions struct {
	renderer           export.Renderer
	file, template     string
	at                 kvclient.Moment
	check              string
	checkSuffix        string
	checkTimeout       time.Duration
	watching           bool
	debounce           time.Duration
	exec               hook
	dir                string // once checked, it is also in file
	inPlace, reverting bool
	reports, host      string
	reportOutput       bool
}

func newExportCommand(k *kvCommand) *cobra.Command {
	o := &exportOptions{}
	cmd := &cobra.Command{
		Use:   "export <bucket> [key]",
		Short: "Export keys and their values to a file",
		Long: `Exports keys and their latest values. The key may contain wildcards: 'users.>'.

By default it writes a flat list that import reads back. The format is that of --format or -o, or the one that the name
of --file implies, and otherwise YAML. Only YAML, JSON and CSV can hold binary values. For an application's own file,
use --format raw (the value of one key), --nested, --env-names or --template.

--dir unpacks a directory that put --dir has stored. With --in-place it updates the files one by one, and keeps the
directory's other files. Otherwise it replaces the whole tree in one step. Create the directory first, because the files
get its owner, group and permissions.

An existing file stays as it is if no key or delete marker matches, or if it would lose a setting whose key the user may
no longer read. --allow-empty overrides both.

With --watch the file is kept current, and contains whole transactions only. It keeps its last content during an outage,
and when its keys are lost instead of deleted.

--check tests each version before it is installed. --exec runs at the start and after each replacement of the file, and
a failed run is retried with backoff. Both commands get CLEAT_BUCKET, CLEAT_REVISION and CLEAT_FILE. With --revert a
failed run puts back the last version that succeeded. Set --exec-timeout, and do not use --revert with a lock for
rolling restarts, which a failure would release to the next host.

With --report it records in another bucket what this host has applied, for kv rollout. That needs write access to the
keys HOST.> there.

The manual explains directories in docs/files.md, checks, retries and edits on the host in docs/reload.md, and the
functions of templates in docs/templates.md.`,
		Example: `  cleat kv export CONFIG > config.yaml
  cleat kv export CONFIG nginx.conf --format raw --file nginx.conf --check 'nginx -t -c "$CLEAT_FILE"'
  cleat kv export CONFIG --prefix app --nested --file app.json --watch --exec 'systemctl reload app'
  # In prometheus.yml, set rule_files: [/etc/prometheus/rules/*.yml]
  cleat kv export CONFIG rules --dir /etc/prometheus/rules --in-place --watch --report rollout --revert \
      --exec 'curl -fsS -X POST localhost:9090/-/reload' --exec-timeout 1m`,
		Args:              cli.Args("<bucket> [key]"),
		ValidArgsFunction: k.completeKey,
		PreRunE: func(cmd *cobra.Command, args []string) error {
			return cmp.Or(o.prepareDir(cmd), o.checkFlags(cmd), o.prepareRenderer(k.format, patternOf(args)), o.prepareReport(cmd, args[0]))
		},
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			return exportRun{exportOptions: o, clientRun: r, bucket: args[0]}.run(ctx)
		}),
	}
	f := cmd.Flags()
	f.StringVar(&o.file, "file", "", "write to `FILE`")
	f.StringVar(&o.dir, "dir", "", "unpack the key's archive as `DIRECTORY`")
	f.BoolVar(&o.inPlace, "in-place", false, "with --dir, replace the files one by one, and keep the directory and its other files")
	f.BoolVar(&o.reverting, "revert", false, "with --exec, put the earlier version back if the command fails")
	f.StringVar(&o.reports, "report", "", "record this host's progress in `BUCKET`, for kv rollout")
	f.BoolVar(&o.reportOutput, "report-output", false, "with --report, include the last 1 KiB that a failed --check or --exec printed, which may quote secrets")
	f.StringVar(&o.host, "host", "", "with --report, the unique `NAME` of this host (default: its host name)")
	f.Var(exportFormat{&o.renderer.Format}, "format", "the format: "+strings.Join(exportFormats(), ", "))
	register(cmd, "format", cobra.FixedCompletions(exportFormats(), cobra.ShellCompDirectiveNoFileComp))
	f.Var((*prefixFlag)(&o.renderer.Prefix), "prefix", "export only the keys below `PREFIX`, and strip it from their names")
	f.BoolVar(&o.renderer.Nested, "nested", false, "write nested YAML, JSON or TOML with lists, numbers and booleans")
	f.BoolVar(&o.renderer.EnvNames, "env-names", false, "write a .env file with valid variable names, such as DB_HOST for db.host")
	f.StringVar(&o.template, "template", "", "render the keys with the template in `FILE`")
	f.StringVar(&o.check, "check", "", "keep the old file unless this shell `COMMAND` accepts the new one, named by $CLEAT_FILE")
	f.StringVar(&o.checkSuffix, "check-suffix", "", "end the unchecked file's name with `SUFFIX`, such as .tmp, so that a pattern like *.yml does not match it")
	f.Var(cli.NewDuration(&o.checkTimeout, 30*time.Second), "check-timeout", "stop the --check command after this long, which counts as a failure")
	f.BoolVar(&o.watching, "watch", false, "keep the file current until interrupted")
	f.BoolVar(&o.renderer.AllowEmpty, "allow-empty", false, "replace the file even if its keys or its shape are missing or unreadable")
	o.exec.addFlags(cmd, "with --watch, run this shell `COMMAND` after each replacement of the file")
	addDebounceFlag(cmd, &o.debounce, "--watch")
	addAtFlag(cmd, &o.at, "watch", "report")
	return cmd
}

// prepareDir makes the export of a directory that of a raw file.
func (o *exportOptions) prepareDir(cmd *cobra.Command) (err error) {
	if !cmd.Flags().Changed("dir") {
		return nil
	}
	if err := checkDirFlag(cmd, o.dir, "file", "format", "output", "nested", "env-names", "template", "check-suffix"); err != nil {
		return err
	}
	o.renderer.Dir, o.renderer.Format = true, export.Raw
	o.file, err = filepath.Abs(o.dir) // The working directory may be in the tree that is replaced.
	return err
}

func (o *exportOptions) prepareReport(cmd *cobra.Command, bucket string) error {
	given := cmd.Flags().Changed
	if !given("host") {
		o.host, _ = os.Hostname() // An empty name is refused below.
	}
	switch {
	case !given("report") && given("host"):
		return cli.Usagef("--host requires --report")
	case o.reportOutput && !given("report"):
		return cli.Usagef("--report-output requires --report")
	case o.reportOutput && !given("check") && !given("exec"):
		return cli.Usagef("--report-output requires --check or --exec")
	case !given("report"):
		return nil
	case !kv.ValidBucket(o.reports):
		return kvclient.Explain(jetstream.ErrInvalidBucketName, o.reports, "")
	case o.file == "":
		return cli.Usagef("--report requires --file or --dir")
	case !kv.ValidKey(o.host):
		return cli.Usagef("invalid host name %q: pass --host with letters, digits, - _ and single dots", o.host)
	case o.reports == bucket:
		return cli.Usagef("--report needs a bucket of its own, because a report in %s could change what is exported", bucket)
	}
	return nil
}

func (o *exportOptions) checkFlags(cmd *cobra.Command) error {
	switch given := cmd.Flags().Changed; {
	case given("exec") && !o.watching:
		return cli.Usagef("--exec requires --watch")
	case o.reverting && !given("exec"):
		return cli.Usagef("--revert requires --watch and --exec")
	case o.inPlace && !given("dir"):
		return cli.Usagef("--in-place requires --dir")
	case o.watching && o.file == "":
		return cli.Usagef("--watch requires --file or --dir")
	case given("check") && strings.TrimSpace(o.check) == "":
		return cli.Usagef("--check needs a command")
	case given("check") && o.file == "":
		return cli.Usagef("--check requires --file or --dir")
	case given("check-timeout") && !given("check"):
		return cli.Usagef("--check-timeout requires --check")
	case given("check-suffix") && !given("check"):
		return cli.Usagef("--check-suffix requires --check")
	case given("check-suffix") && (o.checkSuffix == "" || strings.ContainsAny(o.checkSuffix, `/\*`)):
		return cli.Usagef("--check-suffix needs the end of a file name, such as .tmp")
	case o.checkTimeout <= 0:
		return cli.Usagef("--check-timeout must be positive")
	case given("template") && o.template == "":
		return cli.Usagef("--template needs a file")
	}
	return cmp.Or(o.exec.checkFlags(cmd), checkDebounce(cmd, o.debounce, "--watch", o.watching))
}

// prepareRenderer sets the filter, and chooses the format from the flags, -o and the file name.
func (o *exportOptions) prepareRenderer(output cli.Format, pattern string) (err error) {
	r := &o.renderer
	if !kv.ValidPattern(pattern) && r.Nested { // The read may use a wider filter.
		return kvclient.Explain(jetstream.ErrInvalidKey, "", pattern)
	}
	if r.Filter, err = filterBelow(r.Prefix, pattern); err != nil {
		return err
	}
	if output != cli.Table {
		r.Format = cmp.Or(r.Format, keyfile.Format(output))
		if r.Format != keyfile.Format(output) {
			return cli.Usagef("--format %s contradicts -o %s", r.Format, output)
		}
	}
	if o.template != "" {
		return o.loadTemplate()
	}
	fallback := keyfile.YAML
	if r.EnvNames {
		fallback = keyfile.Env
	}
	switch r.Format = cmp.Or(r.Format, keyfile.FormatOfName(o.file), fallback); {
	case !slices.Contains(exportFormats(), string(r.Format)):
		return cli.Usagef("export cannot write %s: use one of %s", r.Format, strings.Join(exportFormats(), ", "))
	case r.Nested && !r.Format.Nests():
		return cli.Usagef("--nested writes yaml, json or toml, not %s", r.Format)
	case r.EnvNames && r.Format != keyfile.Env:
		return cli.Usagef("--env-names writes the format env, not %s", r.Format)
	case r.Dir && subject.HasWildcard(r.Filter):
		return cli.Usagef("--dir needs one key, without wildcards")
	case r.Format == export.Raw && subject.HasWildcard(r.Filter):
		return cli.Usagef("--format raw needs one key, without wildcards")
	}
	return nil
}

func (o *exportOptions) loadTemplate() error {
	r := &o.renderer
	if r.Format != "" || r.Nested || r.EnvNames {
		return cli.Usagef("--template cannot be combined with --format, --output, --nested or --env-names")
	}
	data, err := wholefile.ReadText(o.template)
	if err != nil {
		return err
	}
	if r.Template, err = export.ParseTemplate(o.template, data); err != nil {
		return cli.Usagef("%w", err)
	}
	return nil
}

func exportFormats() []string { return append(keyfile.WritableFormats(), string(export.Raw)) }

// exportFormat is the value of --format.
type exportFormat struct{ *keyfile.Format }

func (f exportFormat) Set(name string) error {
	if strings.EqualFold(name, string(export.Raw)) {
		*f.Format = export.Raw
	} else if f.Format.Set(name) != nil {
		return fmt.Errorf("use one of %s", strings.Join(exportFormats(), ", "))
	}
	return nil
}
