// Package toolchain tests which Go toolchain the Makefile and the hosted jobs choose.
package toolchain
