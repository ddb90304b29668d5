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

// A Catalog holds all available languages. It is immutable.
type Catalog struct {
	Languages []*Language // English is first
}

// Load returns the built-in languages, merged with the JSON files in dir if dir is not empty. A
// file such as de.json overrides individual templates, or adds a language.
//
// The error lists all problems in dir. The catalog is usable even then, and lacks only the invalid
// templates: a new release may use different codes, and its nodes must still start with the old
// files.
func Load(dir string) (*Catalog, error) {
	c := &Catalog{Languages: []*Language{English()}}
	if err := c.loadFS(builtinFiles); err != nil || dir == "" {
		return c, err
	}
	if _, err := os.Stat(dir); err != nil {
		return c, fmt.Errorf("load translations: %w", err)
	}
	return c, c.loadFS(os.DirFS(dir))
}

func (c *Catalog) loadFS(fsys fs.FS) error {
	names, err := fs.Glob(fsys, "*.json")
	errs := []error{err}
	for _, name := range names {
		l, err := readLanguageFile(fsys, name)
		if err == nil {
			err = l.dropInvalidTemplates()
			c.merge(l)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func readLanguageFile(fsys fs.FS, name string) (*Language, error) {
	tag := strings.TrimSuffix(name, filepath.Ext(name))
	if err := checkLanguageTag(tag); err != nil {
		return nil, err
	}
	text, err := fs.ReadFile(fsys, name)
	if err != nil {
		return nil, err
	}
	return parseLanguage(tag, text)
}

// languageTagPattern matches the BCP 47 tags that browsers accept: a language with an optional
// script, region and variants. Any other tag would make the page's script fail.
var languageTagPattern = regexp.MustCompile(
	`(?i)^[a-z]{2,3}(-[a-z]{4})?(-([a-z]{2}|[0-9]{3}))?(-([a-z0-9]{5,8}|[0-9][a-z0-9]{3}))*$`)

func checkLanguageTag(tag string) error {
	if languageTagPattern.MatchString(tag) {
		return nil
	}
	if fixed := strings.ReplaceAll(tag, "_", "-"); languageTagPattern.MatchString(fixed) {
		return fmt.Errorf("%s.json: invalid language tag: rename the file to %s.json", tag, fixed)
	}
	return fmt.Errorf("%s.json: invalid language tag: name the file like de.json or pt-BR.json", tag)
}

// merge adds the templates of l to c. For a language that c already has, they override the existing
// templates with the same codes.
func (c *Catalog) merge(l *Language) {
	i := slices.IndexFunc(c.Languages, func(other *Language) bool { return strings.EqualFold(other.Tag, l.Tag) })
	if i < 0 {
		// The language menu shows this template, so it must not fall back to "English".
		merged := map[string]string{"language": l.Tag}
		maps.Copy(merged, l.templates)
		c.Languages = append(c.Languages, &Language{Tag: l.Tag, templates: merged})
		return
	}
	merged := maps.Clone(c.Languages[i].templates)
	maps.Copy(merged, l.templates)
	c.Languages[i] = &Language{Tag: c.Languages[i].Tag, templates: merged}
}

var placeholderPattern = regexp.MustCompile(`\{[a-z]+\}`)

// placeholders returns the distinct placeholders in template, sorted.
func placeholders(template string) []string {
	list := placeholderPattern.FindAllString(template, -1)
	slices.Sort(list)
	return slices.Compact(list)
}

// retiredCodes lists the codes that only earlier releases use. An operator's files may keep them,
// so that the same files are valid before and after an upgrade.
const retiredCodes = "done-found features feature feature-description state works-now " +
	"signature signature-how bounces bounces-how links links-how"

// dropInvalidTemplates removes the templates whose placeholders differ from the English ones. The
// error lists those templates and any unknown codes.
func (l *Language) dropInvalidTemplates() error {
	var errs []error
	for _, code := range slices.Sorted(maps.Keys(l.templates)) {
		if slices.Contains(strings.Fields(retiredCodes), code) {
			continue
		}
		english, ok := English().templates[code]
		want := placeholders(english)
		if !ok {
			errs = append(errs, fmt.Errorf("%s.json has the code %q, which this release does not use: "+
				"internal/i18n/en.json has all codes", l.Tag, code))
		} else if !slices.Equal(placeholders(l.templates[code]), want) && code != "tagline" {
			// An operator may replace the placeholder in "tagline" with fixed text.
			errs = append(errs, fmt.Errorf("%s.json: template %q must have the placeholders %s, and no others",
				l.Tag, code, strings.Join(want, " ")))
			delete(l.templates, code)
		}
	}
	return errors.Join(errs...)
}

// Tags returns the tags of all languages.
func (c *Catalog) Tags() (tags []string) {
	for _, l := range c.Languages {
		tags = append(tags, l.Tag)
	}
	return tags
}

// maxAcceptLanguages limits the entries of an Accept-Language header that are considered. Browsers
// send a few, but an attacker can send thousands.
const maxAcceptLanguages = 20

// Negotiate returns the requested language if c has it, or else the best match for an
// Accept-Language header (RFC 9110, section 12.5.4), or else English.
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
			// An invalid weight counts as 0.
			p.weight, _ = strconv.ParseFloat(strings.TrimPrefix(strings.TrimSpace(weight), "q="), 64)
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

// Find returns the language with the given tag, or else one with the same base language, such as
// pt-BR for pt-PT. It returns nil if there is neither.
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
