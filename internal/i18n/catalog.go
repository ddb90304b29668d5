package i18n

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Catalog has all languages. It doesn't change.
type Catalog struct {
	Languages []*Language // English is the first
}

// Load reads the languages that authd has. Files in dir change sentences, and add languages: de.json has the codes that
// differ. Empty: there is no such directory.
//
// The error says all that is wrong in dir. The catalog is good all the same, and lacks only that: a release may have other
// codes than the one before, and its nodes must start with the same files.
func Load(dir string) (*Catalog, error) {
	c := &Catalog{Languages: []*Language{English()}}
	if err := c.loadFS(builtinFiles); err != nil || dir == "" {
		return c, err
	}
	if _, err := os.Stat(dir); err != nil {
		return c, fmt.Errorf("reading the sentences for customers: %w", err)
	}
	return c, c.loadFS(os.DirFS(dir))
}

func (c *Catalog) loadFS(fsys fs.FS) error {
	names, err := fs.Glob(fsys, "*.json")
	errs := []error{err}
	for _, name := range names {
		l, err := readLanguageFile(fsys, name)
		if err == nil {
			err = l.dropInvalid()
			c.merge(l)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func readLanguageFile(fsys fs.FS, name string) (*Language, error) {
	tag := strings.TrimSuffix(name, filepath.Ext(name))
	if err := checkTag(tag); err != nil {
		return nil, err
	}
	text, err := fs.ReadFile(fsys, name)
	if err != nil {
		return nil, err
	}
	return parseLanguage(tag, text)
}

// tags are names of languages that browsers know (BCP 47): of the language, perhaps a script, a region and variants. With
// another name, the script of a page stops.
var languageTagPattern = regexp.MustCompile(`(?i)^[a-z]{2,3}(-[a-z]{4})?(-([a-z]{2}|[0-9]{3}))?(-([a-z0-9]{5,8}|[0-9][a-z0-9]{3}))*$`)

func checkTag(tag string) error {
	if languageTagPattern.MatchString(tag) {
		return nil
	}
	if fixed := strings.ReplaceAll(tag, "_", "-"); languageTagPattern.MatchString(fixed) {
		return fmt.Errorf("%s.json: browsers do not know a language of this name: rename the file to %s.json", tag, fixed)
	}
	return fmt.Errorf("%s.json: browsers do not know a language of this name: name the file like de.json or pt-BR.json", tag)
}

// add takes a language's sentences in. Those that it has already stay where the new ones say nothing.
func (c *Catalog) merge(l *Language) {
	i := slices.IndexFunc(c.Languages, func(other *Language) bool { return strings.EqualFold(other.Tag, l.Tag) })
	if i < 0 {
		merged := map[string]string{"language": l.Tag} // people choose a language by this sentence: it must not say "English"
		maps.Copy(merged, l.templates)
		c.Languages = append(c.Languages, &Language{Tag: l.Tag, templates: merged})
		return
	}
	merged := maps.Clone(c.Languages[i].templates)
	maps.Copy(merged, l.templates)
	c.Languages[i] = &Language{Tag: c.Languages[i].Tag, templates: merged}
}

var placeholderPattern = regexp.MustCompile(`\{[a-z]+\}`)

// places are the values that a sentence has.
func placeholders(template string) []string {
	list := placeholderPattern.FindAllString(template, -1)
	slices.Sort(list)
	return slices.Compact(list)
}

// check leaves out sentences without the values of the English one. The error names them, and codes that nobody uses.
func (l *Language) dropInvalid() error {
	var errs []error
	for _, code := range slices.Sorted(maps.Keys(l.templates)) {
		english, ok := English().templates[code]
		if !ok {
			errs = append(errs, fmt.Errorf("%s.json has the code %q, which this release does not use: internal/i18n/en.json has all codes", l.Tag, code))
		} else if want := placeholders(english); !slices.Equal(placeholders(l.templates[code]), want) && code != "lead" { // that may be the platform's own
			errs = append(errs, fmt.Errorf("%s.json: the sentence of %q must have the values %s, and no others", l.Tag, code, strings.Join(want, " ")))
			delete(l.templates, code)
		}
	}
	return errors.Join(errs...)
}

// Tags name all languages.
func (c *Catalog) Tags() (tags []string) {
	for _, l := range c.Languages {
		tags = append(tags, l.Tag)
	}
	return tags
}

// maxWishes is how many languages of a header count. People have a few, and strangers may send thousands.
const maxAcceptLanguages = 20

// Choose finds the language that somebody asked for, or else the best one of an Accept-Language header (RFC 9110 section
// 12.5.4), or else English.
func (c *Catalog) Negotiate(requested, header string) *Language {
	if l := c.Find(requested); l != nil {
		return l
	}
	type preference struct {
		tag    string
		weight float64
	}
	var preferences []preference
	for part := range strings.SplitSeq(header, ",") {
		if len(preferences) == maxAcceptLanguages {
			break
		}
		tag, weight, ok := strings.Cut(part, ";")
		p := preference{strings.TrimSpace(tag), 1}
		if ok {
			p.weight, _ = strconv.ParseFloat(strings.TrimPrefix(strings.TrimSpace(weight), "q="), 64) // what is no number is 0
		}
		preferences = append(preferences, p)
	}
	slices.SortStableFunc(preferences, func(a, b preference) int { return cmp.Compare(b.weight, a.weight) })
	for _, p := range preferences {
		if l := c.Find(p.tag); l != nil && p.weight > 0 {
			return l
		}
	}
	return c.Languages[0]
}

// Find prefers the very language, such as pt-BR, to another kind of it. Nil: there is none.
func (c *Catalog) Find(tag string) *Language {
	var sameBase *Language
	base, _, _ := strings.Cut(tag, "-")
	for _, l := range c.Languages {
		otherBase, _, _ := strings.Cut(l.Tag, "-")
		if strings.EqualFold(l.Tag, tag) {
			return l
		}
		if sameBase == nil && strings.EqualFold(otherBase, base) {
			sameBase = l
		}
	}
	return sameBase
}
