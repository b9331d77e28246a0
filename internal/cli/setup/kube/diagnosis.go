package kube

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// resourceError is the failure of a pod that lacks a node, a volume or memory. Neither cleat's configuration nor its data
// is at fault, so advice about those would mislead.
type resourceError struct{ error }

func lacksResources(err error) bool { return errors.As(err, new(resourceError)) }

// outOfMemory reports whether the latest end of a pod's container was a kill for its memory.
func (o object) outOfMemory() bool {
	status := o.containerStatus()
	end := cmp.Or(status.State.Terminated, status.LastState.Terminated)
	return end != nil && end.Reason == "OOMKilled"
}

func (o object) describeKill() string {
	var limit string
	for _, c := range o.Spec.Containers {
		if c.Name == containerName {
			limit = c.Resources.Limits["memory"]
		}
	}
	if limit == "" {
		return "was killed for lack of memory (OOMKilled); raise its memory request in kustomization.yaml"
	}
	return "was killed for lack of memory (OOMKilled); raise its memory limit of " + limit + " in kustomization.yaml"
}

// pending reports whether a pod waits for the scheduler, or for its node to attach the volumes and set up the network.
func (o object) pending() bool {
	c := o.container()
	return o.exists() && !o.deleting() && (c == containerState{} || c.Waiting != nil && c.Waiting.Reason == "ContainerCreating")
}

// describe says why a pod is not ready.
func (o object) describe() string {
	switch c := o.container(); {
	case !o.exists():
		return "does not exist"
	case o.deleting():
		return "is stopping"
	case o.Status.Reason != "":
		return strings.TrimSpace("has failed: " + o.Status.Reason + " " + o.Status.Message)
	case c.Running != nil && o.outOfMemory():
		return "is running, but not ready, after it " + o.describeKill()
	case c.Running != nil:
		return "is running, but not ready"
	case o.outOfMemory():
		return o.describeKill()
	case c.Terminated != nil:
		return fmt.Sprintf("has exited with code %d", c.Terminated.ExitCode)
	case c.Waiting != nil:
		return strings.TrimSpace("is waiting: " + c.Waiting.Reason + " " + c.Waiting.Message)
	}
	for _, c := range o.Status.Conditions {
		if c.Message != "" {
			return "is pending: " + c.Message
		}
	}
	return "is pending"
}

// failure returns the error of a pod that is not ready. advice is appended to the message.
func (o object) failure(name, advice string) error {
	err := fmt.Errorf("pod %s %s%s", name, o.describe(), advice)
	if o.pending() || o.outOfMemory() && !o.running() {
		return resourceError{err}
	}
	return err
}

// diagnose returns the error of a pod that is not ready, with the command that shows more.
func (a *applier) diagnose(p object, name string) error {
	more := a.suggest("describe", "pod", name) // A container that has not run has no log, only events.
	switch status := p.containerStatus(); {
	case !p.exists():
		more = a.suggest("describe", "statefulset", a.Name)
	case p.deleting(), p.outOfMemory():
	case p.running(), status.State.Terminated != nil, status.LastState.Terminated != nil:
		more = a.suggest("logs", name)
	}
	return p.failure(name, "; see: "+more)
}

// podError says why pod i is not ready. A server that runs needs a majority for that, so another pod that does not run
// is the likelier cause.
func (a *applier) podError(s state, i int) error {
	for _, isCause := range []func(object) bool{
		func(p object) bool { return !p.running() },
		func(p object) bool { return p.outOfMemory() && !p.ready() },
	} {
		for _, j := range slices.Insert(ordinals(s.pods), 0, i) {
			if isCause(s.pods[j]) {
				return a.diagnose(s.pods[j], a.pod(j))
			}
		}
	}
	return a.diagnose(s.pods[i], a.pod(i))
}
