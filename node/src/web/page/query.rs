//! The page's URL query, the links that change it, and the paging of lists.

use holdfast_machine::grouped;
use holdfast_report::machines::machine;
use unicode_normalization::UnicodeNormalization as _;
use unicode_normalization::char::is_combining_mark;

/// Maximum rows per page of a list. The number is small, so that the sections below the list are easy to find.
pub(super) const ROWS_MAX: usize = 25;
/// Maximum number of search words used. The limit exists because each word is looked up in every row.
pub(super) const SEARCH_WORDS_MAX: usize = 8;
/// The Latin letters whose stroke or ligature Unicode does not decompose, and how people type them.
const UNDIVIDED: [(char, &str); 9] = [
    ('Æ', "AE"),
    ('Ð', "D"),
    ('Đ', "D"),
    ('Ħ', "H"),
    ('Ł', "L"),
    ('Ø', "O"),
    ('Œ', "OE"),
    ('Ŧ', "T"),
    ('Þ', "TH"),
];

/// One of the paginated tables on the status page.
#[derive(Clone, Copy)]
pub(super) enum List {
    Masters,
    Sources,
    Locks,
    Machines,
}

/// What the viewer has asked for. An empty string means no filter.
#[derive(Clone, Default)]
pub(super) struct Query {
    pub(super) namespace: String,
    /// The search words. A change source or a lock is shown only if it contains all of them.
    pub(super) search: String,
    /// The master whose change sources are shown.
    pub(super) owner: String,
    /// The machine whose change sources are shown.
    pub(super) machine: String,
    /// The page number of each [`List`], starting at 1. 0 also means the first page.
    pages: [usize; List::ALL.len()],
}

/// One page of a list.
pub(super) struct Paged<T> {
    pub(super) rows: Vec<T>,
    pub(super) pager: Pager,
}

/// The position of a page in its list.
pub(super) struct Pager {
    pub(super) list: &'static str,
    /// The range of rows shown and the total, for example "26–50 of 10,000".
    pub(super) place: String,
    /// Links to the first, previous, next and last page. The current page gets no link. Empty for a short list.
    pub(super) steps: Vec<(&'static str, Option<String>)>,
}

impl List {
    const ALL: [List; 4] = [List::Masters, List::Sources, List::Locks, List::Machines];

    /// The name of the list's query parameter, which is also the id of the list's section.
    pub(super) const fn name(self) -> &'static str {
        match self {
            List::Masters => "masters",
            List::Sources => "sources",
            List::Locks => "locks",
            List::Machines => "machines",
        }
    }
}

impl Query {
    /// Ignores unknown parameters, because proxies and chat programs add their own parameters to links.
    pub(super) fn parse(text: &str) -> Query {
        let mut query = Query::default();
        for (name, value) in form_urlencoded::parse(text.as_bytes()) {
            match &*name {
                "namespace" => query.namespace = value.into_owned(),
                "q" => query.search = value.into_owned(),
                "owner" => query.owner = value.into_owned(),
                "machine" => query.machine = value.into_owned(),
                _ => {
                    if let Some(list) = List::ALL.into_iter().find(|list| list.name() == name) {
                        query.pages[list as usize] = value.parse().unwrap_or(0);
                    }
                }
            }
        }
        query
    }

    /// Returns a function that tells whether a row's [`folded`] text matches the search.
    pub(super) fn matcher(&self) -> impl Fn(&str) -> bool + use<> {
        let words = self.search.split_whitespace().take(SEARCH_WORDS_MAX);
        let wanted: Vec<String> = words.map(folded).collect();
        move |text| wanted.iter().all(|word| text.contains(word.as_str()))
    }

    /// Whether the change sources of this owner are shown.
    pub(super) fn shows_owner(&self, owner: Option<&str>) -> bool {
        (self.owner.is_empty() || owner == Some(&self.owner))
            && (self.machine.is_empty() || owner.and_then(machine) == Some(&self.machine))
    }

    /// The link to a section of another namespace, with the same search.
    pub(super) fn namespace_link(&self, namespace: &str, section: &str) -> String {
        let (namespace, search) = (namespace.to_owned(), self.search.clone());
        Query { namespace, search, ..Query::default() }.link(section)
    }

    /// The link to the change sources of one master.
    pub(super) fn owner_link(&self, owner: &str) -> String {
        let (namespace, owner) = (self.namespace.clone(), owner.to_owned());
        Query { namespace, owner, ..Query::default() }.link(List::Sources.name())
    }

    /// The link to the change sources of one machine.
    pub(super) fn machine_link(&self, machine: &str) -> String {
        let (namespace, machine) = (self.namespace.clone(), machine.to_owned());
        Query { namespace, machine, ..Query::default() }.link(List::Sources.name())
    }

    /// The link to all change sources and locks.
    pub(super) fn unfiltered_link(&self) -> String {
        self.owner_link("")
    }

    /// The requested page of a list, or its last page if the list has become shorter.
    pub(super) fn page<'a, T: 'a, R>(
        &self,
        list: List,
        all: impl Iterator<Item = &'a T>,
        row: impl FnMut(&'a T) -> R,
    ) -> Paged<R> {
        let all: Vec<&T> = all.collect();
        let last = all.len().div_ceil(ROWS_MAX).max(1);
        let page = self.pages[list as usize].clamp(1, last);
        let (start, end) = ((page - 1) * ROWS_MAX, all.len().min(page * ROWS_MAX));
        let step = |(label, to): (&'static str, usize)| {
            let mut query = self.clone();
            query.pages[list as usize] = to;
            (label, (to != page && (1..=last).contains(&to)).then(|| query.link(list.name())))
        };
        let steps = [("First", 1), ("Previous", page - 1), ("Next", page + 1), ("Last", last)];
        let pager = Pager {
            list: list.name(),
            place: format!("{}–{} of {}", grouped(start + 1), grouped(end), grouped(all.len())),
            steps: steps.into_iter().filter(|_| last > 1).map(step).collect(),
        };
        Paged { rows: all[start..end].iter().copied().map(row).collect(), pager }
    }

    /// Encodes this query as a link to `section`. The link has no path, so it works under any proxy prefix.
    fn link(&self, section: &str) -> String {
        let mut link = form_urlencoded::Serializer::new(String::new());
        let texts = [
            ("namespace", &self.namespace),
            ("q", &self.search),
            ("owner", &self.owner),
            ("machine", &self.machine),
        ];
        link.extend_pairs(texts.into_iter().filter(|(_, text)| !text.is_empty()));
        for (list, page) in List::ALL.into_iter().zip(self.pages).filter(|(_, page)| *page > 1) {
            link.append_pair(list.name(), &page.to_string());
        }
        format!("?{}#{section}", link.finish())
    }
}

/// A text without its case and its accents, for searching. Upper case also unites "ß" with "ss", and both sigmas.
pub(super) fn folded(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_uppercase();
    }
    let upper = text.nfkd().filter(|it| !is_combining_mark(*it)).flat_map(char::to_uppercase);
    UNDIVIDED
        .iter()
        .fold(upper.collect(), |text: String, (letter, plain)| text.replace(*letter, plain))
}
