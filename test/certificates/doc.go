// Package certificates tests what a cluster from "cleat init" does with route certificates from another source.
package certificates
