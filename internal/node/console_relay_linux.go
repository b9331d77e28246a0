package node

import (
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"

	"github.com/prometheus/procfs"
)

// tcpListen is the state of a listening socket in /proc/net/tcp.
const tcpListen = 10

// relayCheck serializes reads of the kernel's socket table, which unauthenticated requests can trigger.
var relayCheck sync.Mutex

// relaysOtherHosts reports whether the local process at the other end of a connection also serves a connection from
// another host, as a TCP proxy does while it forwards. A forwarded request may have no forwarding header, but the
// remote caller cannot hide the proxy's socket. Without /proc it returns false.
func relaysOtherHosts(peer, local netip.AddrPort) bool {
	relayCheck.Lock()
	defer relayCheck.Unlock()
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return false
	}
	return relays(socketTable(fs), peer, local, func(inode uint64) []string { return filesOfOwner(fs, inode) })
}

//nolint:staticcheck // The suggested replacement, netlink, would add a library for a check that runs rarely.
func socketTable(fs procfs.FS) (sockets []tcpSocket) {
	v4, _ := fs.NetTCP() // Either family may be disabled.
	v6, _ := fs.NetTCP6()
	for _, s := range append(v4, v6...) {
		sockets = append(sockets, tcpSocket{addrPort(s.LocalAddr, s.LocalPort), addrPort(s.RemAddr, s.RemPort), s.St, s.UID, s.Inode})
	}
	return sockets
}

type tcpSocket struct {
	local, remote     netip.AddrPort
	state, uid, inode uint64
}

func addrPort(ip net.IP, port uint64) netip.AddrPort {
	a, _ := netip.AddrFromSlice(ip)
	return netip.AddrPortFrom(a.Unmap(), uint16(port))
}

// relays implements relaysOtherHosts for a given socket table. files returns the open files of the process that owns a
// socket, or nil if they cannot be read. In that case, all sockets of the same user are attributed to the process.
func relays(sockets []tcpSocket, peer, local netip.AddrPort, files func(inode uint64) []string) bool {
	i := slices.IndexFunc(sockets, func(s tcpSocket) bool { return s.local == peer && s.remote == local })
	if i < 0 {
		return false
	}
	listening := make(map[uint16]bool)
	for _, s := range sockets {
		if s.state == tcpListen {
			listening[s.local.Port()] = true
		}
	}
	inbound := make(map[string]bool)
	for _, s := range sockets {
		// Count sockets in every state except listening, not only established ones, because a remote caller can
		// half-close its connection and still read the replies.
		if s.state != tcpListen && s.inode != 0 && s.uid == sockets[i].uid && listening[s.local.Port()] && !s.remote.Addr().IsLoopback() {
			inbound[socketFile(s.inode)] = true
		}
	}
	if len(inbound) == 0 {
		return false
	}
	open := files(sockets[i].inode)
	return open == nil || slices.ContainsFunc(open, func(name string) bool { return inbound[name] })
}

func socketFile(inode uint64) string { return "socket:[" + strconv.FormatUint(inode, 10) + "]" }

func filesOfOwner(fs procfs.FS, inode uint64) []string {
	all, _ := fs.AllProcs() // After an error the owner is unknown.
	for _, p := range all {
		if open, err := p.FileDescriptorTargets(); err == nil && slices.Contains(open, socketFile(inode)) {
			return open
		}
	}
	return nil
}
