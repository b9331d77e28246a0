package main

import (
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/archive"
	"github.com/cleatkv/cleat/internal/cli/kvdiff"
)

// showDirectory lists the directory that an entry holds.
func (r *clientRun) showDirectory(e jetstream.KeyValueEntry, tree archive.Tree) {
	r.out.Printf("Directory with %s\n", cli.Plural(tree.Files(), "file"))
	for _, name := range tree.Names() {
		file := tree[name]
		size, remark := cli.Bytes(uint64(len(file.Data))), ""
		switch file.Kind {
		case archive.Directory:
			size = ""
		case archive.Executable:
			remark = " (executable)"
		}
		r.out.Printf("%10s  %s%s\n", size, kvdiff.EntryName(name, file.Kind), remark)
	}
	r.out.Printf("\n")
	_ = r.out.Flush() // The note follows the list. The final flush reports a failure.
	note("--raw prints the directory as a gzipped tar; to see which files each revision changed: " +
		r.Target.Command("cleat", "kv", "history", e.Bucket(), e.Key()))
}

// filesCell joins the items of kvdiff.Directories. A terminal gets a line for each, because it cuts off a long row.
func (r *clientRun) filesCell(items []string) string {
	if r.style.Terminal {
		return strings.Join(items, "\n")
	}
	return strings.Join(items, ", ")
}
