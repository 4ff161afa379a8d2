//! The query of the page's address, the links that change it, and the paging of lists.

use holdfast_machine::grouped;

/// The rows of a list on one page: few enough that the parts below it are still found.
pub(super) const ROWS_MAX: usize = 25;

/// A list with pages.
#[derive(Clone, Copy)]
pub(super) enum List {
    Masters,
    Sources,
    Locks,
}

/// What the viewer has asked for. An empty text asks for nothing.
#[derive(Clone, Default)]
pub(super) struct Query {
    pub(super) namespace: String,
    /// Words that a change source or a lock must all have.
    pub(super) search: String,
    /// The master whose change sources are shown.
    pub(super) owner: String,
    /// The page of each [`List`], counted from 1; 0 is the first too.
    pages: [usize; 3],
}

/// One page of a list.
pub(super) struct Paged<T> {
    pub(super) rows: Vec<T>,
    pub(super) pager: Pager,
}

/// Where a page is in its list.
pub(super) struct Pager {
    pub(super) list: &'static str,
    /// "26–50 of 10,000"
    pub(super) place: String,
    /// The first, previous, next and last page, each with its link if it is another one. Empty for a short list.
    pub(super) steps: Vec<(&'static str, Option<String>)>,
}

impl List {
    const ALL: [List; 3] = [List::Masters, List::Sources, List::Locks];

    /// Its parameter, and the id of its section.
    const fn name(self) -> &'static str {
        match self {
            List::Masters => "masters",
            List::Sources => "sources",
            List::Locks => "locks",
        }
    }
}

impl Query {
    /// Ignores what it does not know, since proxies and chat programs add parameters to links.
    pub(super) fn parse(text: &str) -> Query {
        let mut query = Query::default();
        for (name, value) in form_urlencoded::parse(text.as_bytes()) {
            match &*name {
                "namespace" => query.namespace = value.into_owned(),
                "q" => query.search = value.into_owned(),
                "owner" => query.owner = value.into_owned(),
                _ => {
                    if let Some(list) = List::ALL.into_iter().find(|list| list.name() == name) {
                        query.pages[list as usize] = value.parse().unwrap_or(0);
                    }
                }
            }
        }
        query
    }

    /// The link to all of a namespace.
    pub(super) fn namespace_link(namespace: &str) -> String {
        Query { namespace: namespace.to_owned(), ..Query::default() }.link("namespaces")
    }

    /// The link to the change sources of one master.
    pub(super) fn owner_link(&self, owner: &str) -> String {
        let (namespace, owner) = (self.namespace.clone(), owner.to_owned());
        Query { namespace, owner, ..Query::default() }.link(List::Sources.name())
    }

    /// The link to all change sources and locks.
    pub(super) fn unfiltered_link(&self) -> String {
        self.owner_link("")
    }

    /// The asked page of a list, or its last one if the list has become shorter.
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

    /// A link without a path, so that it works under any prefix of a proxy.
    fn link(&self, section: &str) -> String {
        let mut link = form_urlencoded::Serializer::new(String::new());
        let texts = [("namespace", &self.namespace), ("q", &self.search), ("owner", &self.owner)];
        link.extend_pairs(texts.into_iter().filter(|(_, text)| !text.is_empty()));
        for (list, page) in List::ALL.into_iter().zip(self.pages).filter(|(_, page)| *page > 1) {
            link.append_pair(list.name(), &page.to_string());
        }
        format!("?{}#{section}", link.finish())
    }
}
