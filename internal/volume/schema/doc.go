// Package schema defines the records of a volume: their keys, their encodings, and the rules that
// one record can check by itself. It also has the file handles. Any change here changes a
// replicated format.
package schema
