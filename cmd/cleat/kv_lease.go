package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// leaseRecord is a lease in the structured formats.
type leaseRecord struct {
	Bucket    string      `json:"bucket"`
	ID        string      `json:"id"`
	TTL       float64     `json:"ttl_seconds"`
	Remaining float64     `json:"remaining_seconds"`
	Keys      int         `json:"keys"`
	Session   bool        `json:"session"`
	Owner     *api.Writer `json:"owner,omitempty"` // of a session, if it is known
}

func newLeaseRecord(bucket string, l api.LeaseInfo) leaseRecord {
	return leaseRecord{bucket, l.ID, l.TTL.Seconds(), l.Remaining.Round(time.Millisecond).Seconds(), l.Keys, l.Session, l.Owner}
}

// revokeRecord is the result of a revocation.
type revokeRecord struct {
	Bucket  string `json:"bucket"`
	ID      string `json:"id"`
	Deleted uint64 `json:"deleted"`
}

// leaseFlag is the value of --lease.
type leaseFlag string

func (l *leaseFlag) String() string { return string(*l) }
func (l *leaseFlag) Type() string   { return "ID" }

func (l *leaseFlag) Set(id string) error {
	if _, ok := api.ParseLeaseID(id); !ok {
		return errors.New("use the id that cleat kv lease grant printed")
	}
	*l = leaseFlag(id)
	return nil
}

// addLeaseFlags adds --lease to the commands that write a value.
func addLeaseFlags(k *kvCommand, parent *cobra.Command) {
	for _, cmd := range parent.Commands() {
		switch cmd.Name() {
		case "put", "create", "update":
			cmd.Flags().Var(&k.lease, "lease", "attach the key to this lease, so that it is deleted when the lease ends")
		}
	}
}

func newLeaseCommand(k *kvCommand) *cobra.Command {
	cmd := cli.Group(&cobra.Command{
		Use:   "lease",
		Short: "Grant, renew, revoke and list leases",
		Long: `Manages the leases of a bucket.

A lease ends when it is revoked, or when it is not renewed within its TTL. All keys that are attached to it are then
deleted in one atomic step.`,
		Example: `  LEASE=$(cleat kv lease grant SERVICES --ttl 10s)
  cleat kv put SERVICES api.host1 10.0.0.1:8080 --lease $LEASE
  cleat kv lease renew SERVICES $LEASE --keep-alive`,
	})
	cmd.AddCommand(leaseGrantCommand(k), leaseRenewCommand(k), leaseRevokeCommand(k), leaseListCommand(k))
	return cmd
}

func leaseArgs(cmd *cobra.Command, args []string) error {
	if err := cli.Args("<bucket> <lease>")(cmd, args); err != nil {
		return err
	}
	return kvclient.CheckLeaseID(args[1])
}

func leaseGrantCommand(k *kvCommand) *cobra.Command {
	var ttl time.Duration
	cmd := &cobra.Command{
		Use:     "grant <bucket>",
		Short:   "Create a lease and print its id",
		Example: `  cleat kv lease grant SERVICES --ttl 10s`,
		Args: func(cmd *cobra.Command, args []string) error {
			if !api.ValidLeaseTTL(ttl) {
				return cli.Usagef("invalid --ttl %v: use whole seconds, from one second to one year", ttl)
			}
			return cli.Args("<bucket>")(cmd, args)
		},
		ValidArgsFunction: k.completeBucket,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			l, err := r.GrantLease(ctx, args[0], ttl)
			if _, notNumber := strconv.ParseUint(args[0], 10, 32); notNumber == nil && cli.ExitCode(err) == cli.ExitNotFound {
				return cli.WithHints(err, "if you meant the TTL: cleat kv lease grant BUCKET --ttl "+args[0]+"s")
			}
			if err != nil {
				return err
			}
			if r.out.Structured() {
				return r.out.Object(newLeaseRecord(args[0], l))
			}
			r.out.Printf("%s\n", l.ID)
			return nil
		}),
	}
	cmd.Flags().Var(cli.NewDuration(&ttl, 10*time.Second), "ttl", "how long the lease lasts without a renewal")
	return withBucketUsage(cmd)
}

func leaseRenewCommand(k *kvCommand) *cobra.Command {
	var keepAlive bool
	cmd := &cobra.Command{
		Use:               "renew <bucket> <lease>",
		Short:             "Restart the TTL of a lease",
		Example:           `  cleat kv lease renew SERVICES "$LEASE"`,
		Args:              leaseArgs,
		ValidArgsFunction: k.completeBucket,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			var l api.LeaseInfo
			var err error
			if keepAlive {
				l, err = r.RenewLeasePatiently(ctx, args[0], args[1], note)
			} else {
				l, err = r.RenewLease(ctx, args[0], args[1])
			}
			if err == nil && r.out.Structured() {
				err = r.out.Object(newLeaseRecord(args[0], l))
			} else if err == nil {
				r.out.Printf("Lease %s renewed for %v\n", l.ID, l.TTL)
			}
			if err != nil || !keepAlive {
				return err
			}
			if err := r.out.Flush(); err != nil {
				return err
			}
			return r.KeepLease(ctx, args[0], l, func(err error) {
				fmt.Fprintf(cli.Stderr, "cleat: warning: cannot renew lease %s; retrying: %v\n", l.ID, err)
			})
		}),
	}
	cmd.Flags().BoolVar(&keepAlive, "keep-alive", false, "keep renewing until interrupted or until the lease has ended")
	return cmd
}

func leaseRevokeCommand(k *kvCommand) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "revoke <bucket> <lease>",
		Short:             "End a lease or a session, and delete its keys",
		Example:           `  cleat kv lease revoke SERVICES "$LEASE"`,
		Args:              leaseArgs,
		ValidArgsFunction: k.completeBucket,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			deleted, err := r.RevokeLease(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			if r.out.Structured() {
				return r.out.Object(revokeRecord{args[0], args[1], deleted})
			}
			r.out.Printf("Lease %s revoked; %s deleted\n", args[1], cli.Plural(int(deleted), "key"))
			return nil
		}),
	}
	k.addMessageFlag(cmd)
	return cmd
}

func leaseListCommand(k *kvCommand) *cobra.Command {
	return &cobra.Command{
		Use:               "ls <bucket>",
		Aliases:           []string{"list"},
		Short:             "List the leases and sessions of a bucket",
		Example:           `  cleat kv lease ls SERVICES`,
		Args:              cli.Args("<bucket>"),
		ValidArgsFunction: k.completeBucket,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			all, err := r.Leases(ctx, args[0])
			if err != nil {
				return err
			}
			if r.out.Structured() {
				records := make([]leaseRecord, len(all))
				for i, l := range all {
					records[i] = newLeaseRecord(args[0], l)
				}
				return r.out.List(records)
			}
			if len(all) == 0 {
				r.out.Printf("No leases found in bucket %s\n", args[0])
				return nil
			}
			t := r.style.NewTable("Leases in "+args[0], "ID", "TTL", "Remaining", "Keys", "Owner")
			for _, l := range all {
				owner := ""
				if l.Session {
					owner = writerText(l.Owner)
				}
				t.AppendRow([]any{l.ID, l.TTL.String(), l.Remaining.Round(100 * time.Millisecond).String(), cli.Comma(l.Keys), owner})
			}
			cli.Render(r.out, t)
			return nil
		}),
	}
}
