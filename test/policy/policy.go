// Package policy tests coding rules that neither the compiler nor the linters can check.
package policy
