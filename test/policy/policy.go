// Package policy tests coding rules that the compiler does not enforce.
package policy
