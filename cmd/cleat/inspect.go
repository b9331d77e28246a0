package main

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/inspect"
	"github.com/cleatkv/cleat/internal/sys/disk"
	"github.com/cleatkv/cleat/internal/wal"
)

// errDamage is the error of a command that found damage and has written what it is.
var errDamage = errors.New("corrupt data found")

// newInspectCommand is `cleat inspect`: looking at the files of a server that does not run.
func newInspectCommand() *cobra.Command {
	k := &offlineClient{client: client{format: cli.Table}}
	cmd := cli.Group(&cobra.Command{
		Use:         "inspect",
		Annotations: offline,
		Short:       "Check the files of a stopped server",
		Long: `Reads all of a server's files, reports their contents and verifies their checksums. Stop the server first. Only
"repair --discard-damaged" changes files.

The exit code is 1 if any data is corrupt.`,
	})
	k.addOutputFlag(cmd)
	k.key.add(cmd)
	cmd.AddCommand(k.inspectWAL(), k.inspectEngine(), k.inspectSnapshot(), k.inspectRepair())
	return cmd
}

// offlineClient looks at files.
type offlineClient struct {
	client
	key     keyFlags
	discard []string // the replicas to repair
}

// place is what a command is to look at.
type place struct {
	fs   vfs.FS
	root string // directory of the server, "" if the path is not in one
	path string
}

// offline runs do with the directory locked, and writes out what it printed.
func (k *offlineClient) offline(do func(out *cli.Printer, at place) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		path, err := filepath.Abs(args[0]) // So that the directories above it are known.
		if err != nil {
			return err
		}
		at := place{fs: disk.Overlay(disk.Private), root: inspect.Root(disk.Private, path), path: path}
		if at.root != "" {
			if at.fs, err = k.key.disk(at.root, len(k.discard) > 0); err != nil {
				return err
			}
		}
		lock, err := inspect.Lock(at.fs, at.root)
		if err != nil {
			return err
		}
		out := k.printer(cmd.OutOrStdout())
		err = do(out, at)
		return errors.Join(err, out.Flush(), lock.Close())
	}
}

func (k *offlineClient) inspectWAL() *cobra.Command {
	var dump bool
	var groups []uint
	cmd := &cobra.Command{
		Use:     "wal DIRECTORY",
		Short:   "Check the Raft log",
		Long:    "Checks the Raft log. DIRECTORY is a server's data directory or its log directory.",
		Example: `  cleat inspect wal /var/lib/cleat`,
		Args:    cli.Args("DIRECTORY"),
	}
	cmd.RunE = k.offline(func(out *cli.Printer, at place) error {
		dir := inspect.WALDir(at.fs, at.path)
		switch {
		case dump && out.Structured():
			return cli.Usagef("--dump supports only text output")
		case dump:
			var ids []wal.GroupID
			for _, g := range groups {
				ids = append(ids, wal.GroupID(g))
			}
			return inspect.DumpWAL(out, at.fs, dir, ids...)
		case out.Structured():
			l, err := inspect.ReadWAL(at.fs, dir)
			if err != nil {
				return err
			}
			return damageIf(!l.Right(), out.Object(l))
		}
		ok, err := inspect.CheckWAL(out, at.fs, dir)
		return damageIf(!ok && err == nil, err)
	})
	cmd.Flags().BoolVar(&dump, "dump", false, "list every batch and its effects instead of checking the log")
	cmd.Flags().UintSliceVar(&groups, "group", nil, "with --dump, show only the group with this `NUMBER`")
	return cmd
}

// damageIf is errDamage if there is damage and no other error.
func damageIf(damage bool, err error) error {
	if err == nil && damage {
		return errDamage
	}
	return err
}

func (k *offlineClient) inspectEngine() *cobra.Command {
	var files bool
	cmd := &cobra.Command{
		Use:   "engine DIRECTORY",
		Short: "Check the storage of buckets and streams",
		Long: `Checks the storage of all streams in a server's data directory. To check less, name a subdirectory: streams/NAME
for one stream with file storage, or rocksdb for all streams with rocksdb storage.`,
		Example: `  cleat inspect engine /var/lib/cleat`,
		Args:    cli.Args("DIRECTORY"),
	}
	cmd.RunE = k.offline(func(out *cli.Printer, at place) error {
		engines, err := inspect.Engines(at.fs, at.path)
		if err != nil {
			return err
		}
		damage := slices.ContainsFunc(engines, func(e inspect.Engine) bool { return len(e.Damage) > 0 })
		if out.Structured() {
			return damageIf(damage, out.List(engines))
		}
		for i := range engines {
			if err := inspect.WriteEngine(out, &engines[i], files); err != nil {
				return err
			}
		}
		return damageIf(damage, nil)
	})
	cmd.Flags().BoolVar(&files, "files", false, "also list the files")
	return cmd
}

func (k *offlineClient) inspectSnapshot() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "snapshot FILE",
		Short:   "Check a snapshot that one server sent to another",
		Example: `  cleat inspect snapshot ./copy.snap`,
		Args:    cli.Args("FILE"),
	}
	cmd.RunE = k.offline(func(out *cli.Printer, at place) error {
		s, err := inspect.CheckSnapshot(at.fs, at.path)
		if err != nil {
			return err
		}
		if out.Structured() {
			err = out.Object(s)
		} else {
			err = inspect.WriteSnapshot(out, s)
		}
		return damageIf(len(s.Damage) > 0, err)
	})
	return cmd
}

func (k *offlineClient) inspectRepair() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "repair DIRECTORY",
		Short: "List corrupt replicas and optionally discard their corrupt data",
		Long: `Lists each corrupt replica in a server's data directory, the data it has lost, and how to recover it. Nothing changes
unless you name a replica with --discard-damaged. That permanently discards its unreadable data, so that the server
can serve the rest, and moves the corrupt files to the directory "damaged". It is allowed only for a stream with one
replica, because other streams are rebuilt from their remaining replicas.`,
		Example: `  cleat inspect repair /var/lib/cleat
  cleat inspect repair /var/lib/cleat --discard-damaged g101-r102`,
		Args: cli.Args("DIRECTORY"),
	}
	cmd.RunE = k.offline(func(out *cli.Printer, at place) error {
		if at.root == "" {
			return fmt.Errorf("%s is not a server data directory", at.path)
		}
		repairs, err := inspect.Repairs(at.fs, at.root)
		if err != nil {
			return err
		}
		err = discardDamaged(at, repairs, k.discard)
		left := slices.ContainsFunc(repairs, func(r *inspect.Repair) bool { return !r.Done })
		if out.Structured() {
			return errors.Join(err, damageIf(left && err == nil, out.List(repairs)))
		}
		for _, r := range repairs {
			if err := inspect.WriteRepair(out, r); err != nil {
				return err
			}
		}
		if len(repairs) == 0 {
			out.Printf("no corrupt replicas\n")
		}
		return damageIf(left, err)
	})
	cmd.Flags().StringSliceVar(&k.discard, "discard-damaged", nil, "permanently discard the corrupt data of this `REPLICA`, named as in the report")
	return cmd
}

// discardDamaged carries out the repairs of the replicas that are named.
func discardDamaged(at place, repairs []*inspect.Repair, names []string) error {
	for _, name := range names {
		i := slices.IndexFunc(repairs, func(r *inspect.Repair) bool { return r.Replica == name })
		if i < 0 {
			return cli.Usagef("--discard-damaged %s: no corrupt replica has that name", name)
		}
		if err := repairs[i].Discard(at.fs, at.root); err != nil {
			return err
		}
	}
	return nil
}
