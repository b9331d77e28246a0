// Package files tests the delivery of configuration files to real services, through faults and changes of permissions.
package files
