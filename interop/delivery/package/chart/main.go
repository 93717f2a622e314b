// Renders the chart in the directory $1 with the values $2, in JSON, as the release kv in the namespace data.
// Prints one object per line, in JSON.
package main

import (
	"fmt"
	"log"
	"os"
	"strings"

	"helm.sh/helm/v3/pkg/chart/loader"
	"helm.sh/helm/v3/pkg/chartutil"
	"helm.sh/helm/v3/pkg/engine"
	"sigs.k8s.io/yaml"
)

func main() {
	set, err := chartutil.ReadValues([]byte(os.Args[2]))
	if err != nil {
		log.Fatal(err)
	}
	documents, err := manifests(os.Args[1], set)
	if err != nil {
		log.Fatal(err)
	}
	for _, document := range documents {
		object, err := yaml.YAMLToJSON([]byte(document))
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(string(object))
	}
}

func manifests(path string, set map[string]any) ([]string, error) {
	chart, err := loader.Load(path)
	if err != nil {
		return nil, err
	}
	release := chartutil.ReleaseOptions{Name: "kv", Namespace: "data", Revision: 1, IsInstall: true}
	all, err := chartutil.ToRenderValues(chart, set, release, chartutil.DefaultCapabilities)
	if err != nil {
		return nil, err
	}
	files, err := (engine.Engine{Strict: true}).Render(chart, all)
	var documents []string
	for name, text := range files {
		for _, document := range strings.Split(text, "\n---\n") {
			if strings.HasSuffix(name, ".yaml") && strings.TrimSpace(document) != "" {
				documents = append(documents, document)
			}
		}
	}
	return documents, err
}
