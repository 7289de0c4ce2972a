// Package config defines a cluster's configuration and its file formats.
//
//   - Spec is the declarative part of the cluster state: volumes with their exports, and node
//     attributes. It is YAML in files (ParseSpec, Spec.YAML) and JSON in the state and the API.
//     Diff lists the changes between two Specs and flags the dangerous ones.
//   - Local is a node's own configuration file: its data directory, listen addresses, limits and
//     logging.
//   - Timing determines how quickly failures are detected. It is a floor, which follows from
//     the tick.
//
// Problems are returned together as Errors, each with its line, column, key and source line, and
// with a suggestion for a misspelled key or value. Errors about values that come from no file
// (Validate, CheckAgainst) have only keys; Locate adds the lines if a file is available.
//
// # Declaring a setting
//
// A setting is one field of a struct. Parsing, defaults, checks, copying, printing, Diff, its flag
// and its row in the reference page all follow from the field's doc comment and tags:
//
//	json      The key in files and in the API. With omitempty, zero stands for the default.
//	default   The value if the key is absent.
//	min, max  The bounds of a number, Size or Duration. A list's max is its length.
//	zero      What 0 or "none" means. That value is then exempt from min.
//	enum      The valid strings, separated by commas.
//	check     A check of a string, or of each string in a list; see checks in check.go.
//	required  "true" if the key must be present.
//	flag      "NAME" or "NAME ARGUMENT". Without this tag, only the file has the setting.
//	warn      "CONDITION: TEXT" marks a change as harmful. CONDITION is change, lower, higher,
//	          removal (it becomes zero), loss (a former value is gone) or =VALUE.
//	flow      "true" if a struct, or each struct in a list, is one value on one line.
//	diff      "-" if a change has no effect.
//	stored    The SecretKind of a setting that takes secret:NAME in place of a file.
//	topic     The heading under which the web page shows the setting. A struct with many settings,
//	          such as a volume, needs one for each.
//	common    "true" if most users need the setting. The page folds the others of a topic away.
//	since     The cluster version that a setting of the cluster file needs, if it is newer than
//	          release 1.0.
//
// Rules that involve several settings are code, starting at checkSpec. So are the warnings that
// do, which are methods named warning.
package config
