// Package placer decides which servers hold a stream's replicas and which replica is the leader. It applies the rules
// of package placement to the current servers, carries out the membership changes (plans) that the meta group records,
// and rebuilds the replicas of lost servers. It reaches Raft only through Groups and Stream.
package placer
