package schema

// CheckValue lists what is wrong with decoded JSON by a schema that has no references.
func CheckValue(schema map[string]any, value any) []string {
	return object(schema).check("value", value)
}
