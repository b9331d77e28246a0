package child

import "syscall"

// exitWithParent has the kernel terminate the child if its parent is killed.
func exitWithParent(a *syscall.SysProcAttr) { a.Pdeathsig = syscall.SIGTERM }
