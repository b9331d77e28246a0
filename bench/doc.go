// Command bench measures cleat beside nats-server and etcd, and writes the results into docs/benchmarks.md, RESULTS.md and
// the README's chart.
//
//	make bench                                          # everything that those show
//	make bench ARGS='-baseline bin/cleat-old -only put' # compare two builds; the manual is left alone
//	make bench ARGS='-only thousand -publish'           # rewrite only the tables that this workload fills
//
// suite.go lists what is measured. Each round starts a fresh cluster of every system in turn, so that a change in the
// machine's speed affects all of them alike. The command needs Linux, for epoll and /proc.
package main
