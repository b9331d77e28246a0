package child

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

const hasSubreaper = true

// becomeSubreaper makes this process, instead of init, the parent of its orphaned descendants.
func becomeSubreaper() {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) // Every kernel that Go supports has it.
}

// descendants returns the live processes below root, parents first. It omits those in skip and their descendants.
func descendants(root int, skip []process) []process {
	children := map[int][]process{}
	entries, _ := os.ReadDir("/proc") // Without /proc, only the command's process group is signaled.
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil || slices.ContainsFunc(skip, func(p process) bool { return p.pid == pid }) {
			continue
		}
		if p, parent, ok := readProcess(pid); ok {
			children[parent] = append(children[parent], p)
		}
	}
	all := children[root]
	for i := 0; i < len(all); i++ {
		all = append(all, children[all[i].pid]...)
		delete(children, all[i].pid)
	}
	return all
}

// readProcess parses /proc/PID/stat. ok is false if the process has exited.
func readProcess(pid int) (p process, parent int, ok bool) {
	const threadsField = 17 // counted from the state
	stat, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	stat = stat[bytes.LastIndexByte(stat, ')')+1:] // The name may contain anything.
	var state string
	if _, err := fmt.Sscan(string(stat), &state, &parent, &p.group, &p.session); err != nil {
		return p, 0, false
	}
	p.pid = pid
	// A process whose main thread has exited shows as a zombie, although its other threads run.
	fields := bytes.Fields(stat)
	return p, parent, state != "Z" || len(fields) > threadsField && string(fields[threadsField]) != "1"
}
