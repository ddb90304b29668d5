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
	if err := c.read(files); err != nil || dir == "" {
		return c, err
	}
	if _, err := os.Stat(dir); err != nil {
		return c, fmt.Errorf("reading the sentences for customers: %w", err)
	}
	return c, c.read(os.DirFS(dir))
}

func (c *Catalog) read(from fs.FS) error {
	names, err := fs.Glob(from, "*.json")
	wrong := []error{err}
	for _, name := range names {
		l, err := readFile(from, name)
		if err == nil {
			err = l.check()
			c.add(l)
		}
		wrong = append(wrong, err)
	}
	return errors.Join(wrong...)
}

func readFile(from fs.FS, name string) (*Language, error) {
	tag := strings.TrimSuffix(name, filepath.Ext(name))
	if err := checkTag(tag); err != nil {
		return nil, err
	}
	text, err := fs.ReadFile(from, name)
	if err != nil {
		return nil, err
	}
	return read(tag, text)
}

// tags are names of languages that browsers know (BCP 47): of the language, perhaps a script, a region and variants. With
// another name, the script of a page stops.
var tags = regexp.MustCompile(`(?i)^[a-z]{2,3}(-[a-z]{4})?(-([a-z]{2}|[0-9]{3}))?(-([a-z0-9]{5,8}|[0-9][a-z0-9]{3}))*$`)

func checkTag(tag string) error {
	if tags.MatchString(tag) {
		return nil
	}
	if right := strings.ReplaceAll(tag, "_", "-"); tags.MatchString(right) {
		return fmt.Errorf("%s.json: browsers do not know a language of this name: rename the file to %s.json", tag, right)
	}
	return fmt.Errorf("%s.json: browsers do not know a language of this name: name the file like de.json or pt-BR.json", tag)
}

// add takes a language's sentences in. Those that it has already stay where the new ones say nothing.
func (c *Catalog) add(l *Language) {
	at := slices.IndexFunc(c.Languages, func(o *Language) bool { return strings.EqualFold(o.Tag, l.Tag) })
	if at < 0 {
		all := map[string]string{"language": l.Tag} // people choose a language by this sentence: it must not say "English"
		maps.Copy(all, l.sentences)
		c.Languages = append(c.Languages, &Language{Tag: l.Tag, sentences: all})
		return
	}
	all := maps.Clone(c.Languages[at].sentences)
	maps.Copy(all, l.sentences)
	c.Languages[at] = &Language{Tag: c.Languages[at].Tag, sentences: all}
}

var place = regexp.MustCompile(`\{[a-z]+\}`)

// places are the values that a sentence has.
func places(sentence string) []string {
	list := place.FindAllString(sentence, -1)
	slices.Sort(list)
	return slices.Compact(list)
}

// check leaves out sentences without the values of the English one. The error names them, and codes that nobody uses.
func (l *Language) check() error {
	var wrong []error
	for _, code := range slices.Sorted(maps.Keys(l.sentences)) {
		english, ok := English().sentences[code]
		if !ok {
			wrong = append(wrong, fmt.Errorf("%s.json has the code %q, which this release does not use: internal/i18n/en.json has all codes", l.Tag, code))
		} else if want := places(english); !slices.Equal(places(l.sentences[code]), want) && code != "lead" { // that may be the platform's own
			wrong = append(wrong, fmt.Errorf("%s.json: the sentence of %q must have the values %s, and no others", l.Tag, code, strings.Join(want, " ")))
			delete(l.sentences, code)
		}
	}
	return errors.Join(wrong...)
}

// Tags name all languages.
func (c *Catalog) Tags() (tags []string) {
	for _, l := range c.Languages {
		tags = append(tags, l.Tag)
	}
	return tags
}

// maxWishes is how many languages of a header count. People have a few, and strangers may send thousands.
const maxWishes = 20

// Choose finds the language that somebody asked for, or else the best one of an Accept-Language header (RFC 9110 section
// 12.5.4), or else English.
func (c *Catalog) Negotiate(asked, header string) *Language {
	if l := c.Find(asked); l != nil {
		return l
	}
	type wish struct {
		tag    string
		weight float64
	}
	var wishes []wish
	for part := range strings.SplitSeq(header, ",") {
		if len(wishes) == maxWishes {
			break
		}
		tag, weight, ok := strings.Cut(part, ";")
		w := wish{strings.TrimSpace(tag), 1}
		if ok {
			w.weight, _ = strconv.ParseFloat(strings.TrimPrefix(strings.TrimSpace(weight), "q="), 64) // what is no number is 0
		}
		wishes = append(wishes, w)
	}
	slices.SortStableFunc(wishes, func(a, b wish) int { return cmp.Compare(b.weight, a.weight) })
	for _, w := range wishes {
		if l := c.Find(w.tag); l != nil && w.weight > 0 {
			return l
		}
	}
	return c.Languages[0]
}

// Find prefers the very language, such as pt-BR, to another kind of it. Nil: there is none.
func (c *Catalog) Find(tag string) *Language {
	var like *Language
	base, _, _ := strings.Cut(tag, "-")
	for _, l := range c.Languages {
		own, _, _ := strings.Cut(l.Tag, "-")
		if strings.EqualFold(l.Tag, tag) {
			return l
		}
		if like == nil && strings.EqualFold(own, base) {
			like = l
		}
	}
	return like
}
