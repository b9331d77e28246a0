// Package links tests every way to read a bucket through a slow link, with the options that the manual recommends.
package links
