package keyfile

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// selectDocuments returns the documents that the options select, and whether later ones override earlier ones.
func (f *File) selectDocuments(all []*document) (selected []*document, overrides bool, err error) {
	conditional := slices.IndexFunc(all, func(d *document) bool { return len(d.profiles()) > 0 })
	active := f.o.Profiles
	switch {
	case f.o.Document > len(all):
		return nil, false, fmt.Errorf("--document %d does not exist: the last is %d", f.o.Document, len(all))
	case f.o.Document > 0:
		return []*document{all[f.o.Document-1]}, false, nil
	case len(active) == 0 && (conditional < 0 || len(all) == 1 || f.Format == ConfigMap):
		return slices.Clone(all), f.o.Lenient && f.Format != ConfigMap, nil
	}
	names := []string{"default"}
	for _, d := range all {
		for _, name := range profileName.FindAllString(strings.Join(d.profiles(), " "), -1) {
			if !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	for _, name := range active {
		if !slices.Contains(names, name) {
			return nil, false, fmt.Errorf("the file has no profile %q: use %s", name, strings.Join(names, ", "))
		}
	}
	if len(active) == 0 {
		if active = all[0].values("spring.profiles.active"); len(active) == 0 {
			active = names[:1]
		}
		f.ambiguous(all[conditional].line, "choose the profile to import: --profile "+strings.Join(names, " or --profile "),
			"the file has Spring profiles, and activates %s", strings.Join(active, ", "))
	}
	for _, d := range all {
		conditions := d.profiles()
		if strings.ContainsAny(strings.Join(conditions, ""), "()") {
			return nil, false, errorAt(d.line, "profile expressions with parentheses are not supported; %s", f.documentAdvice())
		}
		if len(conditions) == 0 || slices.ContainsFunc(conditions, func(c string) bool { return holds(c, active) }) {
			selected = append(selected, d)
		}
	}
	return selected, true, nil
}

var profileName = regexp.MustCompile(`[^\s!&|()]+`)

// profiles returns the Spring profile expressions that activate a document. A document without any is always active.
func (d *document) profiles() []string {
	return append(d.values("spring.config.activate.on-profile"), d.values("spring.profiles")...)
}

// values returns the elements of a setting that is a list or comma-separated text.
func (d *document) values(key string) (values []string) {
	for _, e := range d.entries {
		if e.key != key && e.list != key {
			continue
		}
		for value := range strings.SplitSeq(string(e.value), ",") {
			if value = strings.TrimSpace(value); value != "" {
				values = append(values, value)
			}
		}
	}
	return values
}

// holds evaluates a profile expression such as "eu & !test | demo".
func holds(expression string, active []string) bool {
	return slices.ContainsFunc(strings.Split(expression, "|"), func(all string) bool {
		return !slices.ContainsFunc(strings.Split(all, "&"), func(term string) bool {
			name, negated := strings.CutPrefix(strings.TrimSpace(term), "!")
			return slices.Contains(active, strings.TrimSpace(name)) == negated
		})
	})
}

// documentAdvice lists the possible values of --document. It skips the last document, which collect has added for its
// own problems.
func (f *File) documentAdvice() string {
	var choices []string
	for i, d := range f.docs[:len(f.docs)-1] {
		choices = append(choices, fmt.Sprintf("--document %d (%s)", i+1, cmp.Or(d.name, fmt.Sprint("line ", d.line))))
	}
	return "import one at a time: " + strings.Join(choices, ", ")
}
