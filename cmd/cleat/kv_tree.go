package main

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
)

// branch is a node of the key tree. It holds the keys that start with the same tokens.
type branch struct {
	name  string
	key   bool // the path of this branch is itself a key
	keys  int  // below it
	below []*branch
}

// newTree builds the tree of the given keys, which must be sorted by their dot-separated tokens.
func newTree(keys []string) *branch {
	root := new(branch)
	for _, key := range keys {
		at := root
		for name := range strings.SplitSeq(key, ".") {
			at.keys++
			if n := len(at.below); n == 0 || at.below[n-1].name != name {
				at.below = append(at.below, &branch{name: name})
			}
			at = at.below[len(at.below)-1]
		}
		at.key = true
	}
	return root
}

// branchRecord is a branch or a key in structured output. Parents are listed before their children.
type branchRecord struct {
	Path string `json:"path"`
	Key  bool   `json:"key"`  // the path is itself a key
	Keys int    `json:"keys"` // below it
}

func newTreeCommand(k *kvCommand) *cobra.Command {
	var depth int
	cmd := &cobra.Command{
		Use:               "tree <bucket> [key]",
		Short:             "Show the keys of a bucket as a tree",
		Long:              "Shows the keys of a bucket as a tree, split at the dots. The key may contain wildcards: 'users.>'.",
		Example:           `  cleat kv tree CONFIG 'app.>'`,
		Args:              cli.Args("<bucket> [key]"),
		ValidArgsFunction: k.completeKey,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			if depth < 0 {
				return cli.Usagef("invalid --depth %d: use a number of levels, or 0 for all", depth)
			}
			keys, err := r.SortedKeys(ctx, args[0], patternOf(args))
			if err != nil {
				return err
			}
			root := newTree(keys)
			if r.out.Structured() {
				return r.out.List(treeRecords([]branchRecord{}, root, "", depth, 1))
			}
			r.out.Printf("%s\n", args[0])
			showTree(r.out, root, "", depth, 1)
			r.out.Printf("\n%s\n", cli.Plural(len(keys), "key"))
			return nil
		}),
	}
	cmd.Flags().IntVar(&depth, "depth", 0, "show `N` levels and only count the keys below them")
	return cmd
}

func treeRecords(all []branchRecord, b *branch, path string, depth, level int) []branchRecord {
	for _, c := range b.below {
		all = append(all, branchRecord{path + c.name, c.key, c.keys})
		if depth == 0 || level < depth {
			all = treeRecords(all, c, path+c.name+".", depth, level+1)
		}
	}
	return all
}

func showTree(out *cli.Printer, b *branch, indent string, depth, level int) {
	for i, c := range b.below {
		twig, more := "├── ", "│   "
		if i == len(b.below)-1 {
			twig, more = "└── ", "    "
		}
		out.Printf("%s%s%s", indent, twig, c.name)
		if c.keys > 0 {
			out.Printf(" (%s)", cli.Comma(c.keys))
		}
		if c.key && c.keys > 0 {
			out.Printf(" and a value")
		}
		out.Printf("\n")
		if depth == 0 || level < depth {
			showTree(out, c, indent+more, depth, level+1)
		}
	}
}
