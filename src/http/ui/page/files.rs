files!["index.html"]
