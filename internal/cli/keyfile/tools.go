package keyfile

import (
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// readConsul reads the output of `consul kv export`: a list of {key, flags, value} with base64 values.
func (f *File) readConsul(root *yaml.Node) error {
	if root.Kind != yaml.SequenceNode {
		return errorAt(root.Line, "expected the list that `consul kv export` writes")
	}
	for _, entry := range root.Content {
		name := field(entry, "key")
		if name == nil || !hasField(entry, "value") {
			return errorAt(entry.Line, `expected a Consul entry with "key" and "value"`)
		}
		key := name.Value
		value, err := decodeBase64(field(entry, "value"), "the value of "+key)
		if err != nil {
			return err
		}
		if strings.HasSuffix(key, "/") && len(value) == 0 {
			f.note(name.Line, "skipped the Consul folder %s", key)
			continue
		}
		if flags := textField(entry, "flags"); flags != "" && flags != "0" {
			f.note(name.Line, "the Consul flags (%s) of %s are not imported", flags, key)
		}
		if err := f.add(name.Line, key, value); err != nil {
			return err
		}
	}
	return nil
}

// hasField reports whether a mapping has a key, even one whose value is null.
func hasField(n *yaml.Node, name string) bool {
	for i := 0; n.Kind == yaml.MappingNode && i < len(n.Content); i += 2 {
		if n.Content[i].Value == name {
			return true
		}
	}
	return false
}

// readEtcd reads the output of `etcdctl get -w json`, in which keys and values are base64 and empty fields are omitted.
func (f *File) readEtcd(root *yaml.Node) error {
	kvs := field(root, "kvs")
	switch count := textField(root, "count"); {
	case textField(root, "more") == "true":
		return errorAt(field(root, "more").Line, "the etcd output is incomplete: run `etcdctl get` without --limit")
	case kvs == nil && count != "" && count != "0":
		return errorAt(root.Line, "the etcd output has no keys: run `etcdctl get` without --count-only")
	case kvs == nil && field(root, "header") != nil:
		return nil
	case kvs == nil || kvs.Kind != yaml.SequenceNode:
		return errorAt(root.Line, "expected the output of `etcdctl get -w json`")
	case len(kvs.Content) > 1 && !slices.ContainsFunc(kvs.Content, func(n *yaml.Node) bool { return hasField(n, "value") }):
		return errorAt(kvs.Line, "the etcd output has no values: run `etcdctl get` without --keys-only")
	}
	for _, entry := range kvs.Content {
		name, err := decodeBase64(field(entry, "key"), "the key")
		if err != nil {
			return err
		}
		key := string(name)
		value, err := decodeBase64(field(entry, "value"), "the value of "+key)
		if err != nil {
			return err
		}
		if lease := textField(entry, "lease"); lease != "" && lease != "0" {
			f.note(entry.Line, "the etcd lease of %s is not imported, so the key will not expire with it", key)
		}
		if err := f.add(entry.Line, key, value); err != nil {
			return err
		}
	}
	return nil
}

// readConfigMaps reads the data and binaryData of Kubernetes ConfigMaps, which may be wrapped in lists.
func (f *File) readConfigMaps(objects []*yaml.Node) error {
	for _, object := range objects {
		var err error
		switch kind := textField(object, "kind"); kind {
		case "ConfigMap":
			err = f.readConfigMap(object)
		case "List", "ConfigMapList":
			err = f.readConfigMapList(object, kind == "ConfigMapList")
		default:
			err = notConfigMap(object)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// readConfigMapList reads a Kubernetes list of ConfigMaps. typed is set for a ConfigMapList, whose items need no kind
// field because the API server omits it.
func (f *File) readConfigMapList(list *yaml.Node, typed bool) error {
	items := field(list, "items")
	if items == nil || items.Kind != yaml.SequenceNode {
		return errorAt(list.Line, "the Kubernetes list has no items")
	}
	for _, item := range items.Content {
		if !typed && textField(item, "kind") != "ConfigMap" {
			return notConfigMap(item)
		}
		if err := f.readConfigMap(resolve(item)); err != nil {
			return err
		}
	}
	return nil
}

func notConfigMap(object *yaml.Node) error {
	return errorAt(object.Line, "expected a Kubernetes ConfigMap, found kind %q; to store its fields, pass --format yaml --flatten", textField(object, "kind"))
}

func (f *File) readConfigMap(object *yaml.Node) error {
	sections, err := f.pairs(object, 0)
	if err != nil {
		return err
	}
	for _, section := range sections {
		switch section.name {
		case "apiVersion", "kind", "metadata", "immutable":
		case "data", "binaryData":
			if err := f.readConfigMapData(section); err != nil {
				return err
			}
		default: // Usually a key that lost its indentation, or a misspelled section.
			return errorAt(section.line, "unknown ConfigMap field %q: keys belong under data or binaryData", section.name)
		}
	}
	return nil
}

func (f *File) readConfigMapData(section pair) error {
	if section.value.Tag == "!!null" {
		return nil
	}
	entries, err := f.pairs(section.value, 0)
	if err != nil {
		return err
	}
	for _, e := range entries {
		value := *e.value
		if section.name == "binaryData" && value.Tag != "!!null" {
			value.Tag = "!!binary"
		}
		if err := f.readScalar(e.line, e.name, &value); err != nil {
			return err
		}
	}
	return nil
}
