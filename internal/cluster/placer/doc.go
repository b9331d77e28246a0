// Package placer decides where the replicas of streams are and which of them lead. It applies the rules of package
// placement to the current servers, carries out the meta group's plans, and rebuilds the replicas of servers that are
// gone. It reaches Raft only through Groups and Stream.
package placer
