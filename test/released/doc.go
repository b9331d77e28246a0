// Package released checks that this build opens the data directories and restores the backups of every release.
//
// For each row of test/suites/releases.txt, testdata has an archive that the released build wrote, and from 0.2 a second
// one with encryption. An archive holds:
//
//	data/      the directory of a standalone server that was restarted, written to again, and killed
//	snapshot/  a bucket from "cleat kv backup"
//	backup/    a continuous backup with increments, from 0.3
//	input/     files that commands read, such as the key of an encrypted backup
//	answers/   requests and commands, each with the answer of the released build
//
// A third archive is that of a cluster, with answers/, input/ and the data directories n0/, n1/ and n2/. It has removed a
// fourth server, and was killed under load while n2 lagged and a bucket was growing from one replica to three.
//
// The test replays the answers, so it needs neither git nor a released binary, and extending the maker does not outdate
// an archive. To add the archives of a release, on Linux:
//
//	go test ./test/released -make 0.13
package released
