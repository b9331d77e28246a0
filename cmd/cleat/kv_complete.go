package main

import (
	"context"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// A completion asks the server, with the connection flags already on the command line. It must be
// quick and silent: a shell is waiting, and what goes wrong is no concern of somebody who typed a tab.
const (
	completionTimeout = 2 * time.Second
	completionsMax    = 1000
)

// completeBucket completes a first argument that is a bucket; the others are not completed.
func (k *client) completeBucket(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return k.completeBuckets(cmd, args, prefix)
}

// completeBuckets completes the name of a bucket.
func (k *client) completeBuckets(_ *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	return k.complete(prefix, func(ctx context.Context, c kvclient.Client) []string {
		names, _ := c.BucketNames(ctx)
		return names
	})
}

// completeKeys completes a bucket, then any number of keys in it.
func (k *kvCommand) completeKeys(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	return k.completeKey(cmd, args[:min(len(args), 1)], prefix)
}

// completeKey completes a bucket, then a key in it.
func (k *kvCommand) completeKey(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	switch len(args) {
	case 0:
		return k.completeBuckets(cmd, args, prefix)
	case 1:
		return k.complete(prefix, func(ctx context.Context, c kvclient.Client) []string {
			return c.KeysWithPrefix(ctx, args[0], prefix, completionsMax)
		})
	default:
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
}

func (k *client) complete(prefix string, list func(context.Context, kvclient.Client) []string) ([]string, cobra.ShellCompDirective) {
	ctx, cancel := context.WithTimeout(context.Background(), completionTimeout)
	defer cancel()
	k.options.Timeout = completionTimeout
	session, err := k.options.Connect(ctx, io.Discard)
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	defer session.Close()
	var matches []string
	for _, name := range list(ctx, kvclient.Client{Session: session}) {
		if strings.HasPrefix(name, prefix) {
			matches = append(matches, name)
		}
	}
	return matches, cobra.ShellCompDirectiveNoFileComp
}
