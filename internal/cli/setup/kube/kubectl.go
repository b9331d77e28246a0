package kube

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
)

// callTimeout limits one run of kubectl. The longest is a "cleat cluster remove", which waits for up to a minute.
const callTimeout = 2 * time.Minute

// Kubectl runs kubectl, and returns its standard output.
type Kubectl func(ctx context.Context, stdin []byte, args ...string) ([]byte, error)

// exitError is the failure of kubectl, or of a command in a pod.
type exitError struct {
	code   int
	output string
}

func (e *exitError) Error() string { return e.output }

func exitedWith(err error, code int) bool {
	e, ok := errors.AsType[*exitError](err)
	return ok && e.code == code
}

// RunKubectl runs the kubectl on the PATH.
func RunKubectl(ctx context.Context, stdin []byte, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "kubectl", args...)
	cmd.Stdin, cmd.Stderr, cmd.WaitDelay = bytes.NewReader(stdin), &stderr, time.Second
	out, err := cmd.Output()
	if ctx.Err() != nil {
		return nil, fmt.Errorf("kubectl %s: %w", cli.Words(args...), ctx.Err())
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		text, _, inPod := strings.Cut(stderr.String(), "command terminated with exit code")
		if inPod { // Other output is left out, because it may contain Secrets.
			text = string(out) + text
		}
		return out, &exitError{exit.ExitCode(), strings.TrimSpace(text)}
	}
	return out, err
}

// scoped prefixes kubectl's arguments with the context and the namespace.
func (a *applier) scoped(args ...string) []string {
	scope := []string{"--namespace=" + a.Namespace}
	if a.Context != "" {
		scope = append(scope, "--context="+a.Context)
	}
	return append(scope, args...)
}

// suggest formats a kubectl command for a message.
func (a *applier) suggest(args ...string) string { return "kubectl " + cli.Words(a.scoped(args...)...) }

func (a *applier) output(ctx context.Context, args ...string) (string, error) {
	out, err := a.kubectl(ctx, nil, a.scoped(args...)...)
	return strings.TrimSpace(string(out)), err
}

func (a *applier) do(ctx context.Context, args ...string) error {
	_, err := a.output(ctx, args...)
	return err
}

// get decodes an object or a list. It leaves into unchanged if there is none.
func (a *applier) get(ctx context.Context, into any, what ...string) error {
	out, err := a.output(ctx, append([]string{"get", "--output=json", "--ignore-not-found"}, what...)...)
	if err != nil || out == "" {
		return err
	}
	return json.Unmarshal([]byte(out), into)
}

// send passes manifests to "kubectl apply" or "kubectl create".
func (a *applier) send(ctx context.Context, items []manifest, args ...string) error {
	list, err := json.Marshal(manifest{"apiVersion": "v1", "kind": "List", "items": items})
	if err == nil {
		_, err = a.kubectl(ctx, list, append(a.scoped(args...), "--filename=-")...)
	}
	return err
}

// cleat runs a command in a pod.
func (a *applier) cleat(ctx context.Context, pod string, args ...string) (string, error) {
	return a.output(ctx, append([]string{"exec", pod, "--container=" + containerName, "--", "cleat"}, args...)...)
}

const (
	pollInterval   = 2 * time.Second
	reportInterval = 20 * time.Second
)

// await repeats a check until it succeeds. At the timeout, it returns the last error.
func (a *applier) await(ctx context.Context, check func() error) error {
	began := time.Now()
	reported := began
	for {
		err := check()
		if err == nil || time.Since(began) >= a.Timeout {
			return err
		}
		if time.Since(reported) >= reportInterval {
			a.say("Waiting: %v", err)
			reported = time.Now()
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pollInterval):
		}
	}
}
