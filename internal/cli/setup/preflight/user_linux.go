package preflight

import (
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
)

// backupsGroup is the group to which install.sh adds the user cleat.
const backupsGroup = 60922

// runAsService makes a command run as the user cleat, if this process may do that. It asks the host's tools, because a
// static binary cannot look up the users of a directory service.
func runAsService(cmd *exec.Cmd) {
	uid, groups := serviceIDs("-u"), serviceIDs("-G")
	if os.Geteuid() != 0 || len(uid) == 0 || len(groups) == 0 {
		return
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid[0], Gid: groups[0], Groups: append(groups, backupsGroup)}}
	entry, _ := exec.Command("getent", "passwd", "cleat").Output()
	if fields := strings.Split(string(entry), ":"); len(fields) > 5 {
		cmd.Env = append(cmd.Env, "HOME="+fields[5]) // AWS profiles are there.
	}
}

func serviceIDs(option string) (ids []uint32) {
	out, _ := exec.Command("id", option, "cleat").Output()
	for word := range strings.FieldsSeq(string(out)) {
		if id, err := strconv.ParseUint(word, 10, 32); err == nil {
			ids = append(ids, uint32(id))
		}
	}
	return ids
}
