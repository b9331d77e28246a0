// Package warnings checks that every warning of the tool, the configuration loader and the console has a class in
// warnings.tsv. A warning that is followed by a loss, a leak or a wrong result has none: make the behavior right, or
// refuse it and name the deliberate way.
//
// After you add, reword or remove a warning, run this, and replace each "?" in the table:
//
//	go test ./test/warnings -update
package warnings
