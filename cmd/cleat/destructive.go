package main

import (
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
)

// destructive lists the commands that delete or replace data, with the flags that limit what they act on. An unset shell
// variable yields an empty argument, which such a command must not take for an omitted one.
var destructive = map[string][]string{
	"cleat kv del":          nil,
	"cleat kv purge":        nil,
	"cleat kv compact":      nil,
	"cleat kv revert":       nil,
	"cleat kv import":       nil,
	"cleat kv lease revoke": nil,
	"cleat kv edit":         {"retain", "retain-bytes"},
	"cleat kv rollback":     {"from-backup", "from", "backup"},
	"cleat backup create":   {"bucket", "keep"},
	"cleat backup prune":    {"keep"},
	"cleat backup restore":  {"bucket", "stream", "as", "from", "backup"},
	"cleat adopt switch":    nil,
	"cleat adopt back":      nil,
	"cleat adopt finish":    nil,
	"cleat cluster remove":  nil,
	"cleat cluster resolve": {"keep", "discard", "account"},
	"cleat inspect repair":  nil,
}

// refuseEmptyArguments applies the destructive table to cmd and the commands below it.
func refuseEmptyArguments(cmd *cobra.Command) {
	if flags, ok := destructive[cmd.CommandPath()]; ok {
		cli.RefuseEmpty(cmd, flags...)
	}
	for _, sub := range cmd.Commands() {
		refuseEmptyArguments(sub)
	}
}
