package routes

import "github.com/cleatkv/cleat/internal/broker"

// The flags of a forwarded message carry its broker.Class in bits 4 to 6 if the receiver announces classCapability. A server
// that announces only watcherCapability knows flagWatcher, which stands for broker.ClassWatch.
const (
	classCapability   = "message_class"
	watcherCapability = "watcher_flag"

	classShift  = 4
	flagWatcher = 1 << 7
)

// classFlags returns as much of a class as the peer understands.
func (f *far) classFlags(class broker.Class) byte {
	switch {
	case class == broker.ClassDirect:
	case f.r.cluster.Told(f.server, classCapability) != nil:
		return byte(class) << classShift
	case class.Resumable() && f.r.cluster.Told(f.server, watcherCapability) != nil:
		return flagWatcher
	}
	return 0
}

func classOf(flags byte) broker.Class {
	if flags&flagWatcher != 0 {
		return broker.ClassWatch
	}
	return broker.Class(flags >> classShift)
}
