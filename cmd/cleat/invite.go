package main

import (
	"fmt"
	"os"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/dev"
	"github.com/cleatkv/cleat/internal/monitor/console"
	"github.com/cleatkv/cleat/internal/node"
)

// self returns the name by which the user invoked this program, so that suggested commands work as typed.
func self() string { return cli.Words(os.Args[0]) }

// invite logs a few example commands for a new user. It is called when the server was started without a configuration.
func invite(info func(string), p node.Ports, withConsole bool) {
	info("Try it, in another terminal:")
	if url := p.Nats[0]; url != fmt.Sprintf("nats://%s:%d", dev.Host, dev.ClientPort) {
		info("  export NATS_URL=" + url)
	}
	info("  " + self() + " kv add my_kv_store")
	info("  " + self() + ` kv put my_kv_store greeting "hello world"`)
	switch {
	case len(p.Monitoring) == 0:
	case withConsole:
		info("Web console: " + p.Monitoring[0] + console.Prefix)
	default:
		info("Monitoring: " + p.Monitoring[0])
	}
}
