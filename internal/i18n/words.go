package i18n

import (
	"embed"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
)

//go:embed *.json
var builtinFiles embed.FS

// Message is something to tell people.
type Message struct {
	// Code says what it is, such as "name-doubled". Empty: there is only the text.
	Code   string            `cbor:"1,keyasint,omitempty"`
	Values map[string]string `cbor:"2,keyasint,omitempty"`
	// Text is the English sentence, for whoever doesn't know the code.
	Text string `cbor:"3,keyasint,omitempty"`
}

// Tell makes a message. pairs are the names and texts of its values.
func NewMessage(code string, pairs ...string) Message {
	m := Message{Code: code, Values: pairsToMap(pairs)}
	m.Text = English().Format(m)
	return m
}

// valuesOf makes values of names and texts that take turns; nil: there are none.
func pairsToMap(pairs []string) (values map[string]string) {
	for i := 0; i+1 < len(pairs); i += 2 {
		if values == nil {
			values = map[string]string{}
		}
		values[pairs[i]] = pairs[i+1]
	}
	return values
}

// Language has all sentences in one language.
type Language struct {
	// Tag names it as browsers do, such as "pt-BR".
	Tag       string
	templates map[string]string // by their codes
}

// English is the language of the console, and of whatever other languages lack.
var English = sync.OnceValue(func() *Language {
	text, err := builtinFiles.ReadFile("en.json")
	if err != nil {
		panic(err) // it is embedded
	}
	l, err := parseLanguage("en", text)
	if err != nil {
		panic(err)
	}
	return l
})

func parseLanguage(tag string, text []byte) (*Language, error) {
	l := &Language{Tag: tag}
	if err := json.Unmarshal(text, &l.templates); err != nil {
		return nil, fmt.Errorf("reading the sentences of the language %s: %w", tag, err)
	}
	return l, nil
}

// Parts are what is wrong, and what to do. If the sentence has one part, remedy is empty.
func (l *Language) FormatParts(m Message) (problem, remedy string) {
	template := l.Template(m.Code)
	if template == "" {
		return m.Text, ""
	}
	problem, remedy, _ = strings.Cut(template, "\n")
	return Expand(problem, m.Values), Expand(remedy, m.Values)
}

// Sentence is the text with a code, with places for its values. Empty: nobody knows the code.
func (l *Language) Template(code string) string {
	if text, ok := l.templates[code]; ok {
		return text
	}
	return English().templates[code]
}

// Text is a sentence with its values. pairs are their names and texts.
func (l *Language) Text(code string, pairs ...string) string {
	return Expand(l.Template(code), pairsToMap(pairs))
}

// Say is the whole message in one line.
func (l *Language) Format(m Message) string {
	problem, remedy := l.FormatParts(m)
	return strings.TrimSpace(problem + " " + remedy)
}

// Fill puts values in their places. What a value says is never taken for a place.
func Expand(template string, values map[string]string) string {
	pairs := make([]string, 0, 2*len(values))
	for name, text := range values {
		pairs = append(pairs, "{"+name+"}", text)
	}
	return strings.NewReplacer(pairs...).Replace(template)
}
