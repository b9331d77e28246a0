package kube

import (
	"fmt"
	"strconv"
	"strings"
)

// bytesOf returns the value of a Kubernetes quantity, or 0 if it is invalid. The API server rewrites 1024Mi as 1Gi, so
// the texts cannot be compared.
func bytesOf(quantity string) float64 {
	decimal, binary := 1.0, 1.0
	for _, prefix := range strings.Split("kMGTPE", "") {
		decimal, binary = decimal*1000, binary*1024
		if number, ok := strings.CutSuffix(quantity, prefix); ok {
			return decimal * bytesOf(number)
		}
		if number, ok := strings.CutSuffix(quantity, strings.ToUpper(prefix)+"i"); ok {
			return binary * bytesOf(number)
		}
	}
	if number, ok := strings.CutSuffix(quantity, "m"); ok {
		return bytesOf(number) / 1000
	}
	n, _ := strconv.ParseFloat(quantity, 64)
	return n
}

func (o object) requestedSize() string { return o.Spec.Resources.Requests["storage"] }

// size returns the size of a claim. A volume may be larger than requested, which says nothing about its replacement.
func (o object) size() string {
	if capacity := o.Status.Capacity["storage"]; capacity != "" && bytesOf(capacity) < bytesOf(o.requestedSize()) {
		return capacity
	}
	return o.requestedSize()
}

// templateSize returns the size of the claims that a StatefulSet creates, or "".
func (o object) templateSize() string {
	for _, claim := range o.Spec.VolumeClaimTemplates {
		if claim.Metadata.Name == dataVolume {
			return claim.requestedSize()
		}
	}
	return ""
}

// claimSize is the templateSize of the kustomization.
func (r *rendering) claimSize() string {
	for _, claim := range field[[]any](r.servers, "spec", "volumeClaimTemplates") {
		if size := field[any](claim, "spec", "resources", "requests", "storage"); size != nil && field[string](claim, "metadata", "name") == dataVolume {
			return fmt.Sprint(size) // It may be a number.
		}
	}
	return ""
}

// resizeHints returns the advice for a refused StatefulSet, if its claims' size has changed.
func (a *applier) resizeHints() []string {
	live, wanted := a.before.set.templateSize(), a.want.claimSize()
	if live == "" || wanted == "" || bytesOf(live) == bytesOf(wanted) {
		return nil
	}
	cause := fmt.Sprintf("a StatefulSet cannot change the size of its claims from %s to %s", live, wanted)
	if bytesOf(wanted) < bytesOf(live) {
		return []string{cause, "a volume cannot shrink, so set " + live + " in kustomization.yaml"}
	}
	hints := []string{cause + `; see "Grow the volumes" in docs/kubernetes.md`}
	for _, i := range ordinals(a.before.claims) {
		if bytesOf(a.before.claims[i].requestedSize()) < bytesOf(wanted) {
			patch := fmt.Sprintf(`--patch={"spec":{"resources":{"requests":{"storage":%q}}}}`, wanted)
			hints = append(hints, "grow a claim: "+a.suggest("patch", "pvc", a.claim(i), patch))
		}
	}
	return append(hints, "delete the StatefulSet without its pods, and apply again: "+a.suggest("delete", "statefulset", a.Name, "--cascade=orphan"))
}

// sizeWarnings reports claims that differ from each other or from the kustomization.
func (a *applier) sizeWarnings(s state) []string {
	wanted := a.want.claimSize()
	var sizes []string
	var differ, unequal bool
	for i := range a.want.count {
		claim := s.claims[i]
		size := claim.size()
		differ = differ || bytesOf(size) != bytesOf(wanted)
		unequal = unequal || bytesOf(size) != bytesOf(s.claims[0].size())
		if size != claim.requestedSize() {
			size += " (not yet " + claim.requestedSize() + ")"
		}
		sizes = append(sizes, a.claim(i)+" has "+size)
	}
	if !differ {
		return nil
	}
	problem := "the claims' size differs from that in kustomization.yaml"
	if unequal {
		problem = "the claims have unequal sizes, and the smallest limits the cluster"
	}
	return []string{fmt.Sprintf(`%s: %s; a new or replaced volume gets %s. See "Grow the volumes" in docs/kubernetes.md`,
		problem, strings.Join(sizes, ", "), wanted)}
}
