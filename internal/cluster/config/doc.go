// Package config defines a cluster's configuration and its file formats.
//
//   - Spec is the declarative part of the cluster state: volumes with their exports, and node
//     attributes. It is YAML in files (ParseSpec, Spec.YAML) and JSON in the state and the API.
//     Diff lists the changes between two Specs and flags the dangerous ones.
//   - Local is a node's own configuration file: its data directory, listen addresses, limits and
//     logging.
//   - Timing determines how quickly failures are detected. It is chosen once, when a cluster is
//     created.
//
// Problems are returned together as Errors, each with its line, column, key and source line, and
// with a suggestion for a misspelled key or value. Errors about values that come from no file
// (Validate, CheckAgainst) have only keys; Locate adds the lines if a file is available.
//
// decode.go converts a syntax tree into structs and records the position of each value. check.go,
// check_exports.go and spec_check.go validate the values and report errors at those positions.
package config
