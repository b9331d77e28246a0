// Package disks tests the operator's procedures on well-used disks, with real processes, ext4 volumes and the
// configuration of "cleat init". It needs root on Linux. Run it with "make chaos SUITE=disks".
package disks
