// Package suites has the table of long suites, suites.txt. Its test fails if a test runs neither in CI nor in one of them.
package suites
