package main

import (
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/apply"
)

// hook has the flags of --exec.
type hook struct {
	line    string // "" for none
	retry   bool
	timeout time.Duration // 0 for none
}

func (h hook) command() apply.Command { return apply.Command{Line: h.line, Timeout: h.timeout} }

func (h *hook) addFlags(cmd *cobra.Command, usage string) {
	cmd.Flags().StringVar(&h.line, "exec", "", usage)
	cmd.Flags().Var(cli.NewDuration(&h.timeout, 0), "exec-timeout", "stop the --exec command after this long, which counts as a failure (default: no limit)")
}

func (h hook) checkFlags(cmd *cobra.Command) error {
	switch execs := cmd.Flags().Changed("exec"); {
	case execs && strings.TrimSpace(h.line) == "":
		return cli.Usagef("--exec needs a command")
	case !execs && cmd.Flags().Changed("exec-timeout"):
		return cli.Usagef("--exec-timeout requires --exec")
	case h.timeout < 0:
		return cli.Usagef("--exec-timeout cannot be negative")
	}
	return nil
}
