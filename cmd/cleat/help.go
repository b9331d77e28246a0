package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

// offline annotates the commands that do not connect to a server, and so ignore the connection flags.
var offline = map[string]string{"offline": "true"}

// printUsage replaces cobra's usage text, to refer to the page of connection flags instead of listing them everywhere.
//
// It is not a template, because linking text/template makes the linker keep every exported method of every package. That
// costs each server several MiB of memory; see TestLinkerDropsUnusedMethods.
func printUsage(c *cobra.Command) error {
	usage := c.UseLine()
	if c.HasAvailableSubCommands() {
		usage = c.CommandPath() + " [command]"
	}
	sections := []string{"Usage:\n  " + usage}
	if len(c.Aliases) > 0 {
		sections = append(sections, "Aliases:\n  "+c.NameAndAliases())
	}
	if c.HasExample() {
		sections = append(sections, "Examples:\n"+c.Example)
	}
	if c.HasAvailableSubCommands() {
		list := "Available Commands:"
		for _, sub := range c.Commands() {
			if sub.IsAvailableCommand() || sub.Name() == "help" {
				list += fmt.Sprintf("\n  %-*s %s", sub.NamePadding(), sub.Name(), sub.Short)
			}
		}
		sections = append(sections, list)
	}
	if c.HasParent() && c.HasAvailableLocalFlags() {
		sections = append(sections, "Flags:\n"+strings.TrimRight(c.LocalFlags().FlagUsages(), " \n"))
	}
	if !isOffline(c) && !isOffline(c.Parent()) {
		sections = append(sections, `For connection flags such as --server, --user and --context, see "cleat help connection".`)
	}
	if c.HasAvailableSubCommands() {
		sections = append(sections, fmt.Sprintf(`Use "%s [command] --help" for more information about a command.`, c.CommandPath()))
	}
	_, err := fmt.Fprintln(c.OutOrStderr(), strings.Join(sections, "\n\n"))
	return err
}

func isOffline(c *cobra.Command) bool { return c != nil && c.Annotations["offline"] != "" }

// newConnectionTopic is the page about the flags that root has for all commands.
func newConnectionTopic(root *cobra.Command) *cobra.Command {
	topic := &cobra.Command{Use: "connection", Short: "How to connect to a server"}
	topic.SetHelpFunc(func(c *cobra.Command, _ []string) {
		fmt.Fprintf(c.OutOrStdout(), `Every command that connects to a server accepts these flags, before or after its name. A flag overrides its
environment variable, and both override the context. The context is the one that --context names, or else the one
selected in the nats tool. If --context names it, variables replace neither its server nor its login.

%s`, root.PersistentFlags().FlagUsages())
	})
	return topic
}
