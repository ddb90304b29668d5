package i18n

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/language"

	"authd/internal/textfile"
)

// A Catalog holds all available languages. It is immutable.
type Catalog struct {
	Languages []*Language      // English is first
	matcher   language.Matcher // its indexes are those of Languages
}

// Load returns the built-in languages, merged with the JSON files in dir if dir is not empty. A
// file such as de.json overrides individual templates, or adds a language.
//
// The error lists all problems in dir. The catalog is usable even then, and lacks only the invalid
// templates: a new release may use different codes, and its nodes must still start with the old
// files.
func Load(dir string) (*Catalog, error) {
	c := &Catalog{Languages: []*Language{English()}}
	err := c.loadFS(builtinFiles)
	if err == nil && dir != "" {
		err = c.loadDir(dir)
	}
	var tags []language.Tag
	for _, l := range c.Languages {
		tags = append(tags, language.Make(l.Tag))
	}
	c.matcher = language.NewMatcher(tags)
	return c, err
}

func (c *Catalog) loadDir(dir string) error {
	if _, err := os.Stat(dir); err != nil {
		return fmt.Errorf("load translations: %w", err)
	}
	return c.loadFS(os.DirFS(dir))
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
	f, err := fsys.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	text, err := io.ReadAll(textfile.NewReader(f))
	if err != nil {
		return nil, err
	}
	if !utf8.Valid(text) { // package json would silently replace the letters
		return nil, fmt.Errorf("%s: %w", name, textfile.ErrNotUTF8)
	}
	l := &Language{Tag: tag}
	if err := json.Unmarshal(text, &l.templates); err != nil {
		return nil, fmt.Errorf("parse translations for language %s: %w", tag, err)
	}
	return l, nil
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
		i = len(c.Languages)
		// The language menu shows this template, so it must not fall back to "English".
		c.Languages = append(c.Languages, &Language{Tag: l.Tag, templates: map[string]string{"language": l.Tag}})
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

// maxAcceptLanguageLen limits the bytes of an Accept-Language header that are considered. Browsers
// send a few entries, but an attacker can send thousands.
const maxAcceptLanguageLen = 256

// Negotiate returns the requested language if c has it, or else the best match for an
// Accept-Language header (RFC 9110, section 12.5.4), or else English.
func (c *Catalog) Negotiate(requested, header string) *Language {
	if l := c.Find(requested); l != nil {
		return l
	}
	// The parser rejects a whole header for one unknown language, so it gets one entry at a time.
	entries := strings.Split(header[:min(len(header), maxAcceptLanguageLen)], ",")
	entries = slices.DeleteFunc(entries, func(entry string) bool {
		_, _, err := language.ParseAcceptLanguage(entry)
		return err != nil
	})
	_, i := language.MatchStrings(c.matcher, strings.Join(entries, ","))
	return c.Languages[i]
}

// Find returns the language with the given tag, or else one with the same base language, such as
// pt-BR for pt-PT. It returns nil if there is neither.
func (c *Catalog) Find(tag string) *Language {
	var sameBase *Language
	for _, l := range c.Languages {
		if strings.EqualFold(l.Tag, tag) {
			return l
		}
		if sameBase == nil && l.HasBaseOf(tag) {
			sameBase = l
		}
	}
	return sameBase
}

// HasBaseOf reports whether l and tag have the same base language, as de and de-AT do.
func (l *Language) HasBaseOf(tag string) bool {
	own, _, _ := strings.Cut(l.Tag, "-")
	other, _, _ := strings.Cut(tag, "-")
	return strings.EqualFold(own, other)
}
