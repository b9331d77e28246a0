// Package clients runs one list of scenarios with cleat's packages for Go, JavaScript and Python (asyncio and blocking), against
// three real servers.
//
// The same program exists in each language, in testdata. It connects to the servers in the order of NATS_URL, opens the bucket
// in its first argument, registers members.NAME, locks lock.NAME, and opens a view of "data.>". The second argument is NAME, and the
// third the TTL in seconds. It then answers each line of its input with a line of JSON:
//
//	get KEY, touch KEY   the value's size, or -1
//	put KEY SIZE
//	incr KEY             the new number
//	flood KEY            starts ten writers, each of which increments KEY and commits a transaction on KEY.N, in turn
//	ebb                  stops them; the number of increments, or the first error
//	fork KEY             only in Python: forks four children, which read KEY.N; how many have behaved as documented
//	view FILTER          opens and closes another view
//	close                closes the first view
//	status               whether it holds the lock, its server, and what its view has shown since the last status
//
// If it cannot connect, it prints that error as its only reply. The flag -programs selects languages.
package clients
