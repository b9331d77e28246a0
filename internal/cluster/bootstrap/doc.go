// Package bootstrap decides how servers without data become one cluster: who founds it, and who joins.
//
// A server knows where its own routes lead, once somebody has answered there, and tells the others. It never counts
// servers, and how an address is written says nothing. From what all have told follows who the founders are:
//
//	routes of                              founders      the others
//	A: A B C   B: A B C   C: A B C         A B C
//	A: B C     B: A C     C: A B           A B C
//	A: A B C   B: A C     C: B             A B C
//	A: A B C   B, C, D: the same           A B C         D joins
//	A: none    B: A       C: A             A             B and C join
//	A: none    B: A C     C: A B           A B C
//	A: A                                   A
//	A: none                                nobody, until a server comes that names it
//
// The founders of a server are all those that it finds by following routes from one server to the next, if each of them
// finds it too. Otherwise it is none, and joins what they found. A server whose routes name nobody else takes the word of
// those who name it.
//
// # The steps
//
// The founder with the lowest id proposes a Genesis when all of them are there. Each founder accepts it, durably, and
// holds it. When all have accepted, the proposer is a member of the cluster, and any server that asks it then is one as well. Only the
// proposer can take a genesis back, and only as long as not all have accepted. A restart at any step goes on
// with what is held.
//
// # The invariant
//
// A server accepts a genesis only if it holds no other one, has heard of no cluster, and
//
//	every one of its own routes was answered, and everybody who answered is among the founders.
//
// So two clusters never have a founder in common, since each founder has accepted, holds one at a time, and lets go only of
// what cannot be any more. And no founder of the one names a founder of the other. Two sets of servers that have nobody in common and name
// nobody outside exist only where the configuration has two clusters: if all name all, or all others, each such set is all of
// them; if all name a seed, each has the seed in it. That holds whatever is lost, late, or started again in whatever order.
//
// A host name counts as one route for each address if several servers answer there. names.go has the rules that keep
// servers from taking such a name for a single server.
//
// What it rests on is the disks of the founders. A configuration founds a second cluster only if every founder has lost its
// disk and none of the other servers can be heard. With a single seed that is one disk, so a cluster of one founder begins only after
// loneSteps, in which servers that have data call; who names all servers in all routes has no such risk.
//
// What a server would do wrong by letting go of a genesis: its proposer may have founded the cluster with it already. So it does only if the proposer
// says that it has not and will not; or another founder belongs to another cluster, which it could not had it accepted; or the
// proposer has lost its disk, and all the other founders are there and belong to nothing.
//
// The machine takes the servers that were met and returns what to write, send and log. Connections, files and what members do belong to package
// cluster.
package bootstrap
