// X
package backup
