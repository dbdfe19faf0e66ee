use std::collections::BTreeSet;
use std::sync::Arc;

use minijinja::Environment;

use super::{KeyReader, Template};
use crate::store::Store;

/// Defines the variables that the tests use. The text under test follows on line 2.
const PRELUDE: &str = "{% set missing = tree('/app').typo %}{% set secret = get('/app/password') %}\
    {% set rows = [{'a': 2}, {'a': 1}] -%}\n";

/// A correct call of each filter, as its names and its arguments. The first argument is the filter's input.
const FILTER_CALLS: &[(&str, &[&str])] = &[
    ("b64encode capitalize e escape lines lower pprint safe shell string title upper", &["'text'"]),
    ("bool fromjson", &["'true'"]),
    ("b64decode", &["'YQ=='"]),
    ("abs", &["1"]),
    ("round", &["1.25", "1", "'floor'"]),
    ("int", &["'1'", "0", "10"]),
    ("float", &["'1'", "0"]),
    ("indent", &["'text'", "2", "true", "true"]),
    ("trim", &["'text'", "'t'"]),
    ("split", &["'text'", "'e'", "1"]),
    ("replace", &["'text'", "'t'", "'n'", "1"]),
    ("format", &["'%s'", "'text'"]),
    ("json tojson yaml", &["rows", "2"]),
    ("count first last length list max min reverse sort unique", &["[2, 1]"]),
    ("batch slice", &["[2, 1]", "2", "0"]),
    ("chain zip", &["[2, 1]", "[3]"]),
    ("join", &["[2, 1]", "','"]),
    ("map", &["['text']", "'indent'", "2"]),
    ("select reject", &["[2, 1]", "'eq'", "1"]),
    ("selectattr rejectattr", &["rows", "'a'", "'eq'", "1"]),
    ("sum", &["rows", "'a'", "0"]),
    ("groupby", &["rows", "'a'"]),
    ("dictsort items", &["rows[0]"]),
    ("attr", &["rows[0]", "'a'"]),
];

/// A correct call of each test that must refuse a missing key, in the same form.
const TEST_CALLS: &[(&str, &[&str])] = &[
    ("_condition escaped false filter iterable lower none safe sequence test true upper", &["'text'"]),
    ("even odd", &["1"]),
    ("!= < <= == > >= divisibleby eq equalto ge greaterthan gt le lessthan lt ne sameas", &["1", "2"]),
    ("endingwith in startingwith", &["'text'", "'t'"]),
];

struct Sample(Arc<KeyReader>);

impl Sample {
    fn new() -> Self {
        let store = Store::in_memory();
        for (key, value) in [
            ("/app/password", "hunter2"),
            ("/app/pin", "4711"),
            ("/services/api/port", "81"),
            ("/services/web-a/port", "82"),
            ("/services/web-b/host", "b"),
            ("/services/_hidden/port", "83"),
        ] {
            store.set(key, value).unwrap();
        }
        for (number, letter) in ('a'..='l').enumerate() {
            store.set(format!("/rules/{number}"), letter.to_string()).unwrap();
        }
        let view = store.view();
        Self(Arc::new(KeyReader::new(store, view)))
    }

    fn render(&self, text: &str) -> Result<String, String> {
        let template = Template::compile("in", &format!("{PRELUDE}{text}"), &[], None).expect(text);
        template.render(&self.0).map_err(|failure| failure.text().to_owned())
    }

    #[track_caller]
    fn gives(&self, expression: &str, expected: &str) {
        assert_eq!(self.render(&format!("{{{{ {expression} }}}}")).as_deref(), Ok(expected), "{expression}");
    }

    /// Asserts that printing `expression` fails with a message that names the line and shows no value.
    #[track_caller]
    fn refuses(&self, expression: &str) {
        let message = self.render(&format!("{{{{ {expression} }}}}")).expect_err(expression);
        assert!(message.starts_with("in:2: "), "{expression}: {message}");
        assert!(!message.contains("hunter2") && !message.contains("4711"), "{expression}: {message}");
    }

    /// Asserts that the expression which `call` builds works with `arguments`, and fails if any one of them is
    /// a missing key.
    fn needs_each_argument(&self, arguments: &[&str], call: impl Fn(&[&str]) -> String) {
        let correct = call(arguments);
        self.render(&format!("{{{{ {correct} }}}}")).expect(&correct);

        for position in 0..arguments.len() {
            let mut arguments = arguments.to_vec();
            arguments[position] = "missing";
            self.refuses(&call(&arguments));
        }
    }
}

/// Returns the names of all `filters` or all `tests` that minijinja or our environment knows. minijinja lists
/// them only in its debug output.
fn known_names(kind: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for environment in [Environment::new(), Template::compile("in", "", &[], None).unwrap().environment] {
        let output = format!("{environment:?}");
        let (_, rest) = output.split_once(&format!("{kind}: [")).unwrap();
        let (list, _) = rest.split_once(']').unwrap();
        names.extend(list.split(", ").map(|name| name.trim_matches('"').to_owned()));
    }
    names
}

fn arguments_of(calls: &[(&str, &'static [&'static str])], name: &str) -> &'static [&'static str] {
    let call = calls.iter().find(|(names, _)| names.split(' ').any(|known| known == name));
    call.unwrap_or_else(|| panic!("{name} is new: offer it in strict.rs, and add a call of it here")).1
}

#[test]
fn every_filter_except_default_refuses_a_missing_key() {
    let sample = Sample::new();
    for name in known_names("filters") {
        if name == "default" || name == "d" {
            sample.gives(&format!("missing | {name}('other')"), "other");
            continue;
        }

        let arguments = arguments_of(FILTER_CALLS, &name);
        sample.needs_each_argument(arguments, |all| format!("{} | {name}({})", all[0], all[1..].join(", ")));
        sample.refuses(&format!("[missing] | map('{name}', {})", arguments[1..].join(", ")));

        // A missing key within a list must not reach the file either. These filters ignore the items.
        if !["bool", "count", "length"].contains(&name.as_str()) {
            sample.refuses(&format!("[missing] | {name}({})", arguments[1..].join(", ")));
        }
    }
}

#[test]
fn every_test_refuses_a_missing_key_unless_it_asks_for_presence_or_type() {
    let sample = Sample::new();
    for name in known_names("tests") {
        match name.as_str() {
            "undefined" => sample.gives("missing is undefined", "true"),
            "defined" | "boolean" | "float" | "int" | "integer" | "mapping" | "number" | "string" => {
                sample.gives(&format!("missing is {name}"), "false");
            }
            // `select` without a test, which accepts a missing key on purpose.
            super::switches::CONDITION => {}
            // Only `select` can call a test with a name such as `==`.
            _ => sample.needs_each_argument(arguments_of(TEST_CALLS, &name), |all| {
                format!("[{}] | select('{name}', {}) | length", all[0], all[1..].join(", "))
            }),
        }
    }
}

#[test]
fn every_operator_function_and_statement_refuses_a_missing_key() {
    let sample = Sample::new();
    for operator in "+ - * / // % ** ~ == != < <= > >= and".split(' ') {
        sample.needs_each_argument(&["1", "2"], |all| all.join(&format!(" {operator} ")));
    }
    for operator in [" in ", " not in ", " or "] {
        sample.needs_each_argument(&["''", "'text'"], |all| all.join(operator));
    }
    sample.needs_each_argument(&["1", "2", "3"], |all| all.join(" < "));
    sample.needs_each_argument(&["rows", "0"], |all| format!("{}[{}]", all[0], all[1]));
    sample.needs_each_argument(&["rows", "0", "1", "1"], |all| format!("{}[{}]", all[0], all[1..].join(":")));
    sample.needs_each_argument(&["1", "5", "2"], |all| format!("range({})", all.join(", ")));

    for function in "- not get exists list glob tree env dict namespace debug".split(' ') {
        sample.refuses(&format!("{function}(missing)"));
    }
    for expression in ["missing.a", "missing()", "1 if missing else 2", "[missing]", "{'a': missing}"] {
        sample.refuses(expression);
    }
    for statement in ["{% if missing %}{% endif %}", "{% for item in missing %}{% endfor %}"] {
        sample.render(statement).expect_err(statement);
    }
}

#[test]
fn a_missing_attribute_or_option_of_a_filter_is_refused() {
    let sample = Sample::new();
    for name in ["groupby", "join", "map", "max", "min", "sort", "sum", "unique"] {
        sample.needs_each_argument(&["'a'"], |all| format!("rows | {name}(attribute={})", all[0]));
        sample.refuses(&format!("rows | {name}(attribute='typo')"));
    }
    sample.refuses("rows | sort(attribute='a, typo')");
    sample.refuses("'text' | indent(width=missing)");
}

#[test]
fn items_can_be_selected_by_an_attribute_that_only_some_have() {
    let sample = Sample::new();
    let services = "tree('/services') | items";
    for (filter, names) in [
        ("selectattr('1.port', 'eq', '81')", "api"),
        ("selectattr('1.port', 'ne', '81')", "web-a web-b"),
        ("rejectattr('1.port', 'in', ['81', '82'])", "web-b"),
        ("selectattr('1.port', 'gt', 81)", "web-a"),
        ("selectattr(0, 'eq', 'api')", "api"),
    ] {
        sample.gives(&format!("{services} | {filter} | map('first') | join(' ')"), names);
    }
}

#[test]
fn an_error_shows_no_name_that_was_computed_from_a_value() {
    let sample = Sample::new();
    for (expression, expected) in [
        ("get('/users/' ~ secret ~ '/mail')", "key not found: /users/<computed>/mail"),
        ("tree(secret | upper)", "key not found: /<computed>"),
        ("env(secret)", "the variable <computed> is not set"),
        ("get(list('/services')[2].key ~ '/port')", "key not found: /services/web-b/port"),
    ] {
        let message = sample.render(&format!("{{{{ {expression} }}}}")).unwrap_err();
        assert!(message.contains(expected), "{expression}: {message}");
    }
}

#[test]
fn a_template_can_handle_a_missing_key_on_purpose() {
    let sample = Sample::new();
    for (expression, text) in [
        ("[missing, 1] | select('defined') | join", "1"),
        ("[missing, 1] | select | join", "1"),
        ("[missing, 1] | list | map('default', 0) | join", "01"),
        ("rows | selectattr('typo') | length", "0"),
        ("rows | map(attribute='typo', default=0) | join", "00"),
        ("rows | groupby('typo', default=0) | length", "1"),
        ("[] | first | default('other')", "other"),
        ("('text' if false) | upper", ""),
        ("'text' if false", ""),
    ] {
        sample.gives(expression, text);
    }
}

#[test]
fn builtin_filters_keep_the_escaping_and_the_limits_of_the_template() {
    let sample = Sample::new();
    let escaped = "{% autoescape true %}{{ '<,' | replace(',', '<br>' | safe) }}{% endautoescape %}";
    assert_eq!(sample.render(escaped).unwrap(), "&lt;<br>");
    assert!(sample.render("{{ 'text' | indent(9999999999) }}").unwrap_err().contains("needs more than"));
}

#[test]
fn conversions_follow_typed_settings_or_fail() {
    let sample = Sample::new();
    for (expression, text) in [
        ("['false', '0', 'No', ' OFF ', 0, none, []] | map('bool') | unique | join", "false"),
        ("['true', '1', 'YES', 'on\\n', 2] | map('bool') | unique | join", "true"),
        ("[' 7\\n', '-7', '+007', 7.9, true] | map('int') | join(' ')", "7 -7 7 7 1"),
        ("'-0xFF' | int(base=16)", "-255"),
        ("'nan' | int(5)", "5"),
        ("none | float(default=5)", "5"),
        ("[' 1e3', '0.5', 2] | map('float') | join(' ')", "1000.0 0.5 2.0"),
        ("get('/app/pin', 0) is string", "true"),
    ] {
        sample.gives(expression, text);
    }

    for value in ["secret", "''", "'nan'", "'1e999'", "'--1'", "'0x10'"] {
        for filter in ["bool", "int", "float"] {
            sample.refuses(&format!("{value} | {filter}"));
        }
    }
    for value in ["'1.5'", "'1e3'", "'inf' | float", "none", "('9' * 50)"] {
        sample.refuses(&format!("{value} | int"));
    }
    sample.refuses("'1' | int(base=99)");
    sample.refuses("get('/app/pin') is odd");
}

#[test]
fn a_boolean_is_written_in_lower_case_and_none_is_not_written() {
    let sample = Sample::new();
    for usage in ["X", "X | string", "X | trim", "[X] | join", "'%s' | format(X)", "'a' | replace('a', X)"] {
        sample.gives(&usage.replace('X', "get('/unset', false)"), "false");
        sample.refuses(&usage.replace('X', "get('/unset', none)"));
    }
    sample.gives("false | shell", "'false'");
    sample.gives("false | title", "False");
    sample.gives("'%d' | format(true)", "1");
    sample.gives("[false, none] | json", "[false, null]");
}

#[test]
fn json_and_base64_are_decoded_and_errors_show_no_value() {
    let sample = Sample::new();
    let json = r#"{"a": [1, -2, 0.5, true, null], "b": "{{ 1 }}", "c": 18446744073709551615}"#;
    sample.gives(&format!("'{json}' | fromjson | json"), json);
    sample.gives("'grün?' | b64encode", "Z3LDvG4/");
    sample.gives("['YQ==', 'YQ', 'Z3LD\\nvG4/\\n'] | map('b64decode') | join", "aagrün?");

    for expression in [
        "secret | fromjson",
        "('[' * 1000) | fromjson",
        "(secret ~ '!') | b64decode",
        "'/w==' | b64decode",
        "get('/app/pin') | int // 0",
        "get('/app/pin') | int ** 4711",
        "'%d' | format(secret)",
        "tree('/app')[secret]",
    ] {
        sample.refuses(expression);
    }
}

#[test]
fn glob_and_exists_find_keys() {
    let sample = Sample::new();
    for (pattern, values) in [
        ("/services/*/port", "81 82"),
        ("services/web-*/*", "82 b"),
        ("/*/w*-*b/*t", "b"),
        ("/services/api/port", "81"),
        ("/services/api*i/*", ""),
        ("/services/*", ""),
        ("/unset/*", ""),
    ] {
        sample.gives(&format!("glob('{pattern}') | join(' ', attribute='value')"), values);
    }
    sample.gives("exists('/app') and exists('/app/pin')", "true");
    sample.gives("exists('/unset') or exists('/app/pin/below')", "false");
}

#[test]
fn int_suggests_float_only_where_that_helps() {
    for (text, helps) in [("1.5", true), ("nan", false), ("inf", false), ("many", false)] {
        let error = Sample::new().render(&format!("{{{{ '{text}' | int }}}}")).unwrap_err();
        assert_eq!(error.contains("drop a fraction"), helps, "{text}: {error}");
    }
}

#[test]
fn a_list_keeps_the_order_of_its_numbers() {
    let sample = Sample::new();
    for items in [
        "list('/rules') | map(attribute='value')",
        "glob('/r*/*') | map(attribute='value')",
        "tree('/').rules | items | map('last')",
    ] {
        sample.gives(&format!("{items} | join"), "abcdefghijkl");
    }
    sample.gives("(tree('/rules') | json)[-31:]", r#""9": "j", "10": "k", "11": "l"}"#);
    for usage in ["string", "pprint", "length", "reverse | list"] {
        sample.gives(&format!("tree('/services/api') | {usage} == {{'port': '81'}} | {usage}"), "true");
    }
}

#[test]
fn text_that_is_compared_with_a_number_or_a_boolean_is_read_as_one() {
    let sample = Sample::new();
    for expression in [
        "get('/app/pin') < 10000",
        "not get('/app/pin') > 10000",
        "5000.5 >= tree('/app').pin > 5",
        "get('/app/pin') == 4711",
        "get('/app/pin') is lt(9999)",
        "get('/app/pin') in [1, 4711]",
        "4711 in [get('/app/pin')]",
        "secret not in [1, 4711]",
        "secret != 0",
        "'0.5' < 1",
        "'yes' == true",
        "'1.0' != '1'",
        "'a' < 'b'",
        "'5' | list > '10' | list",
        "'2' < '8' and '2' < '16' and '2.5' < '10.0'",
        "'1.0' == 1 and '1.10' != 1.2 and '1.10' | float == 1.1",
    ] {
        sample.gives(expression, "true");
    }
    for expression in ["secret > 10", "10 is le(secret)"] {
        sample.refuses(expression);
        assert!(sample.render(&format!("{{{{ {expression} }}}}")).unwrap_err().contains("| int"));
    }
    sample.refuses("'1.10' == 1.1");
    sample.refuses("'1.10' in [1.1, 1.2]");
}

#[test]
fn an_optional_list_that_is_absent_contains_nothing() {
    let sample = Sample::new();
    sample.gives("'a' in (['a'] if false)", "false");
    sample.gives("['a'] | reject('in', get('/blocked', none)) | join", "a");
    sample.refuses("1 in 2");
    sample.refuses("1 in missing");
}

#[test]
fn comparing_a_long_list_with_an_empty_one_takes_few_steps() {
    let text =
        "{% set all = range(2000) | list %}{% for item in all if all == [] %}{% else %}done{% endfor %}";
    assert_eq!(Sample::new().render(text).as_deref(), Ok("done"));
}

/// `N` is the number 5 for the unchanged minijinja, and the text `5` for us. So the results differ both if a
/// comparison is overlooked, and if its replacement has another meaning.
#[test]
fn comparisons_are_found_wherever_the_syntax_allows_them() {
    let sample = Sample::new();
    let expressions = [
        "N>10",
        "1 + 2 * 3 > N > -1",
        "not N > 10 and N == 5 or N != 5",
        "not not(N)>=1e+1",
        "(N > 9 if N < 6.5 else N < 9)",
        "N not\n in [5, 6]",
        "(N < 9) == (N in (5,))",
        "{'a': {'b': N > 9}}.a.b",
        "[0, 1][(N > 9) | int:][0]",
        "dict(a=N > 9, b=1).a",
        "{'if': N}.if < {'not': 9}.not and {'in': N}.in < 9",
        "1 is not in [2] and 1 is odd == (N < 9)",
        r#"'ä\' > }} %}' | length > N and "\\" != '<'"#,
    ];
    let places = [
        "{{ X }}",
        " {{-X-}} {{+ X +}}",
        "{%- if X -%} a {% elif X%} b {% else %} c {% endif %}",
        "{% set recursive = X %}{{ recursive == true }}",
        "{% with a = X, b = X %}{{ a }}{{ b }}{% endwith %}",
        "{% for a, b in [(1, X)] if X recursive %}{{ b }}{% endfor %}",
        "{% macro m(a=X) %}{{ a }}{{ X }}{% endmacro %}{{ m() }}{{ m(X) }}",
        "{ a > b } {# it's {{ #}{{ X }}{%- raw %}{{ a > ' }}{% if %}{% endraw -%} {{ X }}",
    ];
    for place in places {
        for expression in expressions {
            let text = place.replace('X', expression);
            let expected = Environment::new().render_str(&text.replace('N', "5"), ()).expect(&text);
            assert_eq!(sample.render(&text.replace('N', "'5'")), Ok(expected.to_lowercase()), "{text}");
            assert_eq!(render_with_x("5", &text.replace('N', "x")), Ok(expected.to_lowercase()), "{text}");
        }
    }
    assert!(sample.render("{{ 1\nnot\nin\n[] }}{{ missing }}").unwrap_err().starts_with("in:5: "));
}

/// Renders `text` with `--vars`, where the variable `x` is stored as `value`.
fn render_with_x(value: &str, text: &str) -> Result<String, String> {
    let store = Store::in_memory();
    store.set("/vars/x", value).unwrap();
    let keys = Arc::new(KeyReader::new(store.clone(), store.view()));

    let template = Template::compile("in", text, &["/vars".to_owned()], None);
    template.and_then(|template| template.render(&keys)).map_err(|failure| failure.text().to_owned())
}

/// The oracle is the unchanged minijinja, which gets a real boolean.
#[test]
fn a_switch_is_a_boolean_in_every_kind_of_condition() {
    let templates = [
        "{% if x %}a{% elif not x %}b{% endif %}{% if false %}{% elif(x)%}c{% endif %}",
        "{{ 'a' if x else 'b' if not not x else 'c' }}",
        "{%- if x is defined and (x or missing is defined) -%} a {%- endif %}",
        "{% if [{'not': x}][0].not or x | default(true) %}a{% endif %}",
        "{% if (x if true else 1) %}a{% endif %}",
        "{{ x and 'no' or 'yes' }}",
        "{% set both = x and 1 %}{{ 'a' if both }}",
        "{% for item in [x, 1] if item %}a{% endfor %}",
        "{% macro m(flag) %}{{ 'a' if flag }}{% endmacro %}{{ m(x) }}{{ m(*[x]) }}{{ m(flag=not x) }}",
        "{{ [x] | select | length }}{{ [x] | reject | length }}",
        "{{ [{'a': x}, {}] | selectattr('a') | length }}{{ [{'a': x}, {}] | rejectattr('a') | length }}",
        "{{ 'a' if x is true }}{{ 'b' if x is false }}{{ 'c' if x is not sameas true }}",
    ];
    for (word, boolean) in
        [("off", false), ("no", false), ("False", false), ("false\n", false), ("Yes", true)]
    {
        for text in templates {
            let expected =
                Environment::new().render_str(text, minijinja::context!(x => boolean)).expect(text);
            assert_eq!(render_with_x(word, text), Ok(expected.clone()), "{word}: {text}");
            let with_get = format!("{{% set x = get('/unset', {word:?}) %}}{text}");
            assert_eq!(Sample::new().render(&with_get), Ok(expected), "{word}: {text}");
        }
    }

    for text in
        ["{% if x or typo.a %}{% endif %}", "{{ x and 1 or typo }}", "{{ typo + x }}", "{{ x + typo }}"]
    {
        let error = render_with_x("off", text).unwrap_err();
        assert!(error.contains("`typo` is undefined"), "{text}: {error}");
    }
}

#[test]
fn a_switch_is_text_outside_of_conditions() {
    let text =
        "{{ x }} {{ x ~ 1 }} {{ x + x }} {{ x == 'Off' }} {{ x in ['Off'] }} {{ x.upper() }} {{ x | json }}";
    let expected = r#"Off Off1 OffOff true true OFF "Off""#;
    assert_eq!(render_with_x("Off", text), Ok(expected.to_owned()));
}

#[test]
fn an_ambiguous_use_of_a_value_is_refused() {
    for (value, text, reason) in [
        (
            "no",
            "\n{{ x or get('/unset', 'yes') }}",
            "in:2: text such as `false`, `no` or `0` is not replaced",
        ),
        ("no", "{{ x or 'a' in 'abc' }}", "is not replaced"),
        ("no", "{% if x is defined and x %}login {{ x | lower }}{% endif %}", "is not printed"),
        ("no", "{{ 'login ' ~ x if x }}", "is not printed"),
        ("04", "{{ x * 2 }}", "`| int`"),
        ("{% if a %}b{% endif %}", "{{ 'a' if x }}", "/vars/x is not evaluated"),
    ] {
        let error = render_with_x(value, text).expect_err(text);
        assert!(error.contains(reason), "{text}: {error}");
        render_with_x("other", text).expect(text);
    }
    assert!(render_with_x("", "#jinja2: lstrip_blocks: True\n").unwrap_err().contains("sets no options"));
    render_with_x("no", "a\n  {% if x %}\nb\n  {% else %}\n{{ x }}\n{% endif %}\nc\n").unwrap();
}

#[test]
fn numbers_that_are_text_are_ordered_by_their_value() {
    let sample = Sample::new();
    for (expression, expected) in [
        ("['9', '10'] | max", "10"),
        ("['10', '09', 9.5] | min", "09"),
        ("['10.5', '9', '0644'] | sort(reverse=true) | join(' ')", "0644 10.5 9"),
        ("([{'a': '9'}, {'a': '10'}] | max(attribute='a')).a", "10"),
        (
            "[['B', '1'], ['a', '10'], ['A', '9']] | sort(attribute='0, 1') | map('join') | join(' ')",
            "A9 a10 B1",
        ),
        ("['9', '10', 'x'] | sort | join(' ')", "10 9 x"),
    ] {
        sample.gives(expression, expected);
    }
    sample.refuses("{'a': '9', 'b': '10'} | dictsort(by='value')");
}

#[test]
fn numbers_that_are_text_are_joined_only_on_purpose() {
    let sample = Sample::new();
    for calculation in ["N + N", "(N) + tree('/app').pin", "secret + N", "N * 2", "[N, N] | sum"] {
        sample.refuses(&calculation.replace('N', "get('/app/pin')"));
    }
    for (joining, expected) in
        [("N ~ N", "47114711"), ("N + ':' + N", "4711:4711"), ("secret + N | string", "hunter24711")]
    {
        sample.gives(&joining.replace('N', "get('/app/pin')"), expected);
    }
}

#[test]
fn a_fraction_that_is_text_is_neither_repeated_nor_concatenated() {
    for expression in ["x * 4", "1 + 4*x", "(x | default(1) * 4) | int", "get('/vars/x') * 4 > 1", "x + x"] {
        let error = render_with_x("0.5", &format!("{{{{ {expression} }}}}")).expect_err(expression);
        assert!(error.contains("`| float`") && !error.contains("0.5"), "{expression}: {error}");
    }

    let text = "{% set n = 3 %}{{ x | float * 4 }} {{ '0' * n }} {{ x + '.1' }} {{ -n * n ** 2 // 2 + n }} {{ 1e+1 * n }}";
    assert_eq!(render_with_x("0.5", text), Ok("2.0 000 0.5.1 -11 30.0".to_owned()));
}

#[test]
fn testing_a_long_list_takes_few_steps() {
    let text =
        "{% set all = range(3000) | list %}{% for n in all if all and (all or [])[0] == 1 %}{% endfor %}";
    assert_eq!(render_with_x("", text).as_deref(), Ok(""));
}
