package main

import (
	"slices"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/sys/logpipe"
)

// A command runs until it is stopped if it is one of these, or has one of these flags.
var (
	unattendedCommands = []string{"cleat dev", "cleat lock", "cleat elect", "cleat adopt follow"}
	unattendedFlags    = []string{"watch", "follow", "keep-alive"}
)

// protectLog keeps a command that runs until it is stopped from depending on the reader of its log.
func protectLog(cmd *cobra.Command, _ []string) {
	switch path := cmd.CommandPath(); {
	case path == "cleat kv watch": // The output of its --exec is a result.
		logpipe.ProtectStderr()
	case slices.Contains(unattendedCommands, path) || slices.ContainsFunc(unattendedFlags, cmd.Flags().Changed):
		logpipe.Protect()
	}
}
