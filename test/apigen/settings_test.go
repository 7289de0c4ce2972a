package apigen

import (
	"reflect"

	"github.com/invopop/jsonschema"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// textTags and booleanTags are the tags of a declaration from which the web page builds its forms.
// Package config documents them.
var (
	textTags    = []string{"default", "enum", "zero", "flag", "secret", "stored", "topic"}
	booleanTags = []string{"required", "flow", "common"}
)

// addSettings copies the tags of a struct's fields to the key x-setting of their schemas. They do
// not become JSON Schema's own keywords, because a generated client would then reject the values
// that a later release adds.
func addSettings(schema *jsonschema.Schema, declared reflect.Type) {
	for _, field := range reflect.VisibleFields(declared) {
		tags := map[string]any{}
		for _, name := range textTags {
			if text := field.Tag.Get(name); text != "" {
				tags[name] = text
			}
		}
		for _, name := range booleanTags {
			if field.Tag.Get(name) == "true" {
				tags[name] = true
			}
		}
		if field.Type == reflect.TypeFor[config.Duration]() {
			tags["duration"] = true
		}
		if field.Type == reflect.TypeFor[config.Size]() {
			tags["size"] = true
		}

		if property, ok := schema.Properties.Get(api.QueryName(field)); ok && len(tags) > 0 {
			property.Extras = map[string]any{"x-setting": tags}
		}
	}
}
